"""Files that a child writes, and ranges of files that processes lock."""

from __future__ import annotations

import mmap
import os
import subprocess
import sys

import pytest

from parallelz.system.calls import copying_to, write_parts
from parallelz.system.files import open_fd, range_locks, read_at
from parallelz.system.memory.memory_files import (
    appender_of,
    free_from,
    free_range,
    new_memory_file,
    reserve,
)

MIB = 1024**2


@pytest.fixture
def fd():
    with open(new_memory_file("test"), "rb") as file:
        yield file.fileno()


def printed_by(code: str) -> list[str]:
    return subprocess.check_output([sys.executable, "-c", code], text=True).split()


def test_a_mapping_and_system_calls_see_the_same_bytes(fd: int) -> None:
    reserve(fd, 8 * MIB)
    with mmap.mmap(fd, 2 * MIB) as memory:
        memory[:2] = b"\r\n"
        assert write_parts(fd, [b"\x1a", memoryview(b"\n")], 2) == 4
        write_parts(fd, [b"beyond"], 5 * MIB)
        assert read_at(fd, 6, 5 * MIB) == b"beyond"
        free_from(fd, MIB)
        memory[-1] = 1
        assert memory[:4] == read_at(fd, 4, 0) == b"\r\n\x1a\n"


def test_reading_and_freeing_do_not_move_an_appender(fd: int) -> None:
    appender = appender_of(fd)
    os.write(appender, bytes(MIB) + b"one")
    read_at(fd, 1, 0)
    free_range(fd, 0, MIB)
    os.write(appender, b"two")
    assert read_at(fd, 9, MIB) == b"onetwo"
    if appender != fd:
        os.close(appender)


def test_a_range_is_copied_without_splice(fd: int, tmp_path, monkeypatch) -> None:
    monkeypatch.delattr(os, "splice", raising=False)
    write_parts(fd, [data := os.urandom(3 * MIB)], 0)
    with open(tmp_path / "copy", "wb") as file, copying_to(file.fileno()) as copy:
        copy(fd, 5, len(data) - 8)
    assert (tmp_path / "copy").read_bytes() == data[5:-3]


@pytest.mark.process
def test_a_locked_range_is_taken_for_others_until_its_process_ends(tmp_path) -> None:
    path, far = str(tmp_path / "slots"), 2**40
    fd = open_fd(path, range_locks.OPEN_FLAGS | os.O_CREAT)
    assert range_locks.try_lock(fd, far, 10)
    assert range_locks.is_free(fd, far + 10, 1)
    assert range_locks.try_lock(fd, 0, 1)
    assert range_locks.unlock(fd, 0, 1)
    answers = printed_by(
        "import os; from parallelz.system.files.range_locks import *;"
        f"fd = os.open({path!r}, os.O_RDWR);"
        f"print(*(f(fd, at, 1) for at in {far + 9, far + 10, 0} for f in (is_free, try_lock)))"
    )
    assert answers == ["False"] * 2 + ["True"] * 4
    assert range_locks.try_lock(fd, far + 10, 1)
    os.close(fd)
