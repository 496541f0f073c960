"""When arguments are copied on their way out."""

from __future__ import annotations

import mmap
import tempfile
from collections.abc import Sequence
from pathlib import Path

import pytest

from parallelz.client.wire.outgoing import copies
from parallelz.client.wire.outgoing.copies import Copies
from parallelz.protocol.buffers import Buffer
from parallelz.system.files import spill_files

NBYTES = 50_000


def of(made: Copies, *memory: bytes | bytearray) -> Sequence[Buffer]:
    return made.of([*map(memoryview, memory)])


def test_what_the_user_changes_later_is_sent_as_it_was() -> None:
    memory = bytearray(NBYTES)
    (copy,) = of(Copies(), memory)
    memory[0] = 1
    assert copy == bytes(NBYTES)


def test_what_nobody_can_change_is_not_copied() -> None:
    memory = bytes(NBYTES)
    (copy,) = of(Copies(), memory)
    assert isinstance(copy, memoryview)
    assert copy.obj is memory


def test_calls_with_the_same_table_share_a_copy_until_it_changes() -> None:
    made, table = Copies(), bytearray(NBYTES)
    first, second = of(made, table), of(made, table, bytearray(NBYTES + 1))
    assert first[0] is second[0]
    table[-1] = 1
    third = of(made, table)
    assert (first[0], third[0]) == (bytes(NBYTES), table)


def is_in_file(copy: Buffer) -> bool:
    return isinstance(copy, memoryview) and isinstance(copy.obj, mmap.mmap)


def test_copies_beyond_the_limit_go_to_files_until_there_is_room(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(copies, "BYTES_MAX", 2 * NBYTES)
    monkeypatch.setattr(spill_files, "FILE_BYTES", 2 * NBYTES)
    made, images = Copies(), [bytearray([number]) * NBYTES for number in range(5)]
    waiting = [of(made, image)[0] for image in images]
    for image in images:
        image[0] = 9
    assert waiting == [bytes([number]) * NBYTES for number in range(5)]
    assert [*map(is_in_file, waiting)] == [False, False, True, True, True]
    waiting.clear()
    assert not is_in_file(of(made, images[3])[0])


def test_copies_stay_in_memory_if_no_file_can_be_made(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(copies, "BYTES_MAX", 0)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    image = bytearray(NBYTES)
    (copy,) = of(Copies(), image)
    image[0] = 9
    assert copy == bytes(NBYTES)


def test_memory_that_was_sent_before_is_copied_however_much_waits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(copies, "BYTES_MAX", 2 * NBYTES)
    made, image, table = Copies(), bytearray(NBYTES), bytearray(NBYTES)
    waiting = []
    for number in range(6):
        image[:] = bytes([number]) * NBYTES
        waiting.append(of(made, image)[0])
        waiting.append(of(made, table)[0])
    assert [bytes(buffer)[0] for buffer in waiting[::2]] == [*range(6)]
    assert len({*map(id, waiting[1::2])}) == 1
