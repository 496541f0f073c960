"""The files of a depot: memory first, then disk, and reuse only after the last reader."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from parallelz.errors import SerializationError
from parallelz.protocol.buffers import own_views_of, view_of
from parallelz.protocol.held import ValueBytes, markers_for
from parallelz.transport.value_files import ValueFiles, vanished_keys

pytestmark = pytest.mark.posix(reason="Windows has no depots")

KB = 1000


@pytest.fixture(autouse=True)
def space(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Fake the space on all file systems, so that the machine's own does not matter."""
    space = SimpleNamespace(total=100_000 * KB, free=100_000 * KB)
    monkeypatch.setattr("shutil.disk_usage", lambda _: space)
    return space


@pytest.fixture
def files(tmp_path: Path) -> Iterator[ValueFiles]:
    files, fd = ValueFiles.claim(tmp_path, "cluster", tmp_path, 500 * KB)
    yield files
    os.close(fd)


def inode(files: ValueFiles, key: str) -> int:
    return (files.directory / "memory" / key).stat().st_ino


def test_buffers_come_back_from_memory_and_from_disk(files: ValueFiles, tmp_path: Path) -> None:
    buffers = [b"a" * (200 * KB + 1), b"b" * 100 * KB]
    markers = [*files.store("c-0.x", buffers), b"real", *files.store("c-1.x", buffers)]
    opened = [bytes(view_of(each)) for each in files.open_values(markers)]
    assert opened == [*buffers, b"real", *buffers]
    assert files.usage()[0] == files.scan()["c-1.x"]
    files.remove("c-1.x")
    assert files.usage()[0] == 0
    with pytest.raises(SerializationError):
        view_of(files.open_values(markers[-1:])[0])
    files.destroy()
    assert not list(tmp_path.iterdir())


def test_a_part_of_each_file_system_is_left_to_others(
    files: ValueFiles, space: SimpleNamespace
) -> None:
    space.free = space.total // 5
    files.store("c-0.x", [b"a" * KB])
    assert files.usage()[0] == KB  # on disk
    space.free = space.total // 25
    with pytest.raises(OSError, match="--spill-dir"):
        files.store("c-1.x", [b"a" * KB])


def test_memory_is_reused_only_after_its_last_reader(files: ValueFiles) -> None:
    view = view_of(files.open_values(files.store("c-0.x", [b"a" * 100 * KB]))[0])
    first = inode(files, "c-0.x")
    files.remove("c-0.x")
    files.store("c-1.x", [b"b" * 100 * KB])
    assert view == b"a" * 100 * KB
    del view
    (shorter,) = files.open_values(files.store("c-2.x", [b"c" * 90 * KB]))
    assert (inode(files, "c-2.x"), view_of(shorter)) == (first, b"c" * 90 * KB)
    assert files.scan() == {"c-1.x": 100 * KB, "c-2.x": 90 * KB}


def test_a_mapping_that_waits_for_the_next_task_does_not_prevent_reuse(tmp_path: Path) -> None:
    files, fd = ValueFiles.claim(tmp_path, "cluster", tmp_path, 9000 * KB)
    markers, first = files.store("c-0.x", [bytes(2000 * KB)]), inode(files, "c-0.x")
    for _ in range(2):
        own_views_of(files.open_values(markers), are_ours=True)
    files.remove("c-0.x")
    files.store("c-1.x", [bytes(2000 * KB)])
    os.close(fd)
    assert (inode(files, "c-1.x"), len(os.listdir(files.directory / "memory"))) == (first, 1)


def test_successor_finds_the_values_but_not_what_a_killed_writer_left(tmp_path: Path) -> None:
    files, fd = ValueFiles.claim(tmp_path, "cluster", tmp_path, 500 * KB)
    files.store("c-0.x", [b"a" * KB])
    os.close(files.create("c-1.x", KB).fd)
    beside, other_fd = ValueFiles.claim(tmp_path, "cluster", tmp_path, 500 * KB)
    os.close(fd)
    successor, fd = ValueFiles.claim(tmp_path, "cluster", tmp_path, 500 * KB)
    os.close(fd), os.close(other_fd)
    assert successor.id == files.id != beside.id
    assert os.listdir(successor.directory / "memory") == ["c-0.x"]


def test_pieces_of_buffers_in_a_process_equal_those_of_their_file(files: ValueFiles) -> None:
    buffers = [b"a" * 70, b"b" * 64, b"c" * 5]
    files.store("c-0.x", buffers)
    whole, value = (files.directory / "memory" / "c-0.x").read_bytes(), ValueBytes(buffers)
    assert all(value.read(at, 9) == whole[at : at + 9] for at in range(len(whole) - 8))
    assert [value.buffer(each) for each in markers_for("c-0.x", buffers)] == buffers


def test_space_that_another_writer_has_taken_sends_a_value_to_the_disk(files, monkeypatch):
    def reserve(partial, _):
        if Path(partial.temporary).parent.name == "memory":
            raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr("parallelz.transport.value_files.PartialFile.reserve", reserve)
    files.store("c-0.x", [b"a" * KB])
    assert (files.usage()[0], os.listdir(files.directory / "memory")) == (KB, [])


def test_a_removed_directory_comes_back_with_its_spilled_values(files):
    markers = [*files.store("c-0.x", [b"a" * KB]), *files.store("c-1.x", [b"b" * 600 * KB])]
    assert files.restore(500 * KB) is None
    shutil.rmtree(files.directory)
    os.close(files.restore(500 * KB))
    assert ValueFiles(files.directory).id == files.id
    assert vanished_keys(files.open_values(markers)) == {"c-0.x"}


def test_spilled_values_are_swept_only_without_a_depot_and_on_their_own_host(
    tmp_path, monkeypatch
):
    def spill(name):
        (tmp_path / name).mkdir()  # each job has its own shared memory
        files, fd = ValueFiles.claim(tmp_path / name, "cluster", tmp_path, 0)
        os.close(fd)
        files.store(f"{name}.x", [b"a"])
        return files

    spill("killed")
    spill("suspended").touch()
    with monkeypatch.context() as patch:
        patch.setattr("socket.gethostname", lambda: "another")
        spill("far")
    for path in tmp_path.iterdir():
        os.utime(path, (0, 0))
    spill("new")
    left = {path.stem for path in tmp_path.glob("parallelz_depot_*/*")}
    assert left == {"suspended", "far", "new"}


def test_a_value_without_its_end_counts_as_vanished(files: ValueFiles) -> None:
    markers = files.store("c-0.x", [b"a" * KB])
    os.truncate(files.directory / "memory" / "c-0.x", KB - 1)
    opened = files.open_values(markers)
    assert vanished_keys(opened) == {"c-0.x"}
    with pytest.raises(SerializationError):
        view_of(opened[0])


@pytest.mark.parametrize("step", ["os.ftruncate", "PartialFile.write", "PartialFile.complete"])
def test_a_value_that_cannot_be_written_leaves_nothing(
    files: ValueFiles, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "fake failure")

    before = files.usage()
    with monkeypatch.context() as patch:
        patch.setattr(f"parallelz.transport.value_files.{step}", fail)
        with pytest.raises(OSError, match="fake failure"):
            files.store("c-0.x", [b"a" * 400 * KB])
    assert not list((files.directory / "memory").iterdir())
    assert files.usage() == before
    files.store("c-0.x", [b"a" * 400 * KB])
    assert (files.directory / "memory" / "c-0.x").exists()  # its room was given back


def test_a_value_that_is_replaced_while_it_is_opened_is_not_read(
    files: ValueFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    def replace_before_locking(*_: object, **__: object) -> None:
        (files.directory / "memory" / "c-1.x").replace(files.directory / "memory" / "c-0.x")

    markers = files.store("c-0.x", [b"a" * KB])
    files.store("c-1.x", [b"b" * KB])
    monkeypatch.setattr("parallelz.transport.value_files.lock", replace_before_locking)
    assert vanished_keys(files.open_values(markers)) == {"c-0.x"}


def test_a_path_is_not_the_key_of_a_value(files: ValueFiles) -> None:
    files.store("c-0.x", [b"a" * KB])
    with pytest.raises(FileNotFoundError, match="not the key"):
        files.open("../memory/c-0.x")
