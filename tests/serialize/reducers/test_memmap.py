"""Tasks write to the file of an array that was opened for writing; other arrays are copied."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import psutil
import pytest

from parallelz.serialize.payload import dump, load
from parallelz.serialize.reducers.files import copied
from parallelz.serialize.reducers.mapped_arrays import by_file

HEADER_BYTES = 24
COUNT = 5000  # items, which take several pages of memory


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """Return a file of numbers behind a header."""
    path = tmp_path / "numbers"
    path.write_bytes(bytes(HEADER_BYTES) + np.arange(COUNT, dtype="i8").tobytes())
    return path


def travel(obj: object) -> Any:
    return load(*dump(obj))


@pytest.mark.parametrize("first", [0, 1000])
@pytest.mark.parametrize(
    "part",
    [
        lambda a: a,
        lambda a: a[3000:],
        lambda a: a[10:3990:7],
        lambda a: a[::-1],
        lambda a: a.reshape(40, 100).T[3:, ::-2],
    ],
    ids=["all", "end", "with gaps", "backwards", "columns"],
)
def test_the_same_part_of_the_same_file_arrives(
    file: Path, part: Callable[[Any], Any], first: int
) -> None:
    mapped = part(np.memmap(file, "i8", "r+", HEADER_BYTES + 8 * first, (4000,)))
    arrived = travel((travel([mapped])[0], {"kept": 1}))[0]
    np.testing.assert_array_equal(arrived, mapped)
    arrived[-1] = -7
    arrived.flush()
    np.testing.assert_array_equal(arrived, mapped)
    assert (np.fromfile(file, "i8", offset=HEADER_BYTES) == -7).sum() == np.sum(mapped == -7)


@pytest.mark.posix(reason="it deletes a mapped file")
def test_arrays_that_only_read_their_file_and_results_are_copied(file: Path) -> None:
    arrays = [np.memmap(file, "i8", mode, HEADER_BYTES) for mode in ("r", "c", "r+")]
    with copied():
        sent = dump(arrays)
    file.unlink()
    for arrived in load(*sent):  # type: ignore[attr-defined]
        np.testing.assert_array_equal(arrived, np.arange(COUNT))
        assert type(arrived) is np.ndarray
        assert not arrived.flags.writeable


@pytest.mark.posix(reason="it deletes a mapped file")
def test_arrays_whose_file_was_deleted_are_copied(file: Path) -> None:
    mapped = np.memmap(file, "i8", "r+", HEADER_BYTES)
    file.unlink()  # as temporary files are that nobody else should see
    arrived = travel([mapped])[0]
    np.testing.assert_array_equal(arrived, mapped)
    assert not arrived.flags.writeable  # so that nothing is written in vain


def test_a_file_that_is_missing_or_another_one_is_not_written_to(file: Path) -> None:
    sent = dump(np.memmap(file, "i8", "r+", HEADER_BYTES))
    file.rename(file.with_name("elsewhere"))
    for text in ("", "x" * 50_000):
        if text:
            file.write_text(text)
        with pytest.raises(FileNotFoundError, match=r"numbers.*mode='r'"):
            load(*sent)


@pytest.mark.linux(reason="only Linux tells which file a mapping shows")
@pytest.mark.parametrize("first", [0, 1000])
@pytest.mark.parametrize(
    "part",
    [lambda a: a, lambda a: np.asarray(a)[::-3], lambda a: a.reshape(40, 100).T[3:, ::-2]],
    ids=["all", "plain and backwards", "columns"],
)
def test_a_file_for_reading_is_mapped_again_but_never_written(
    file: Path, part: Callable[[Any], Any], first: int
) -> None:
    mapped, before = (
        part(np.memmap(file, "i8", "r", HEADER_BYTES + 8 * first, (4000,))),
        file.read_bytes(),
    )
    with by_file(1):
        sent = dump(SimpleNamespace(array=mapped))
    assert sent.nbytes < 1000
    arrived = load(*sent).array  # type: ignore[attr-defined]
    np.testing.assert_array_equal(arrived, mapped)
    arrived[:] = -7
    assert file.read_bytes() == before


@pytest.mark.linux(reason="only Linux tells which file a mapping shows")
@pytest.mark.parametrize("is_sent_first", [False, True])
def test_a_replaced_file_still_gives_the_data_of_the_program(
    file: Path, is_sent_first: bool
) -> None:
    mapped = np.memmap(file, "i8", "r", HEADER_BYTES)
    with by_file(1):
        early = dump(mapped) if is_sent_first else None
        file.unlink()
        file.write_bytes(bytes(HEADER_BYTES + 8 * COUNT))
        np.testing.assert_array_equal(load(*(early or dump(mapped))), np.arange(COUNT))


@pytest.mark.linux(reason="only Linux tells which file a mapping shows")
def test_a_file_that_is_out_of_reach_is_named(file: Path) -> None:
    with by_file(1):
        sent = dump(np.memmap(file, "i8", "r", HEADER_BYTES))
    assert load(*sent)[1] == 1  # type: ignore[index]
    file.unlink()
    with pytest.raises(FileNotFoundError, match=r"numbers.*inside the function"):
        load(*sent)


def test_private_changes_to_a_mapping_travel(file: Path) -> None:
    mapped = np.memmap(file, "i8", "c", HEADER_BYTES)
    mapped[0] = -7
    with by_file(1):
        assert travel(mapped)[0] == -7


@pytest.mark.linux(reason="only Linux tells which file a mapping shows")
def test_a_reference_to_a_file_takes_no_further_descriptor(file: Path) -> None:
    mapped = np.memmap(file, "i8", "r", HEADER_BYTES)
    count = psutil.Process().num_fds()
    with by_file(1):
        assert dump(mapped).nbytes < 1000
    assert psutil.Process().num_fds() <= count
