"""Files, their locks and their privacy behave alike on all systems."""

import os
import subprocess
import sys
import threading
import time

import pytest
from helpers_systems import open_to_everyone

from parallelz.system import files
from parallelz.system.files import file_locks, privacy

TRICKY = b"a\r\nb\n\x1a\0c\x1a"  # what the text mode of Windows changes, or takes for the end


def opened(path, mode="r+b"):
    return open(path, mode, buffering=0, opener=files.open_fd)


@pytest.fixture
def path(tmp_path):
    with opened(tmp_path / "größe 数", "xb") as file:
        file.write(TRICKY)
    return tmp_path / "größe 数"


def test_bytes_are_read_and_written_at_positions(path):
    with opened(path) as file:
        fd, view = file.fileno(), memoryview(bytearray(4))
        assert files.write_at(fd, memoryview(TRICKY), 20) == len(TRICKY)
        assert files.read_at(fd, 100, 0) == TRICKY.ljust(20, b"\0") + TRICKY
        assert files.read_at(fd, 1, 2**33) == files.read_at(fd, 0, 0) == b""
        assert (files.read_into(fd, view, 21), view) == (4, TRICKY[1:5])


def test_the_modes_of_open_keep_their_meaning(path):
    with pytest.raises(FileExistsError):
        opened(path, "xb")
    with pytest.raises(FileNotFoundError, match="absent"):
        opened(path.with_name("absent"))
    with opened(path, "ab") as one, opened(path, "ab") as other:
        one.write(b"1"), other.write(b"2"), one.write(b"3")
    assert files.read_bytes(path) == TRICKY + b"123"
    opened(path, "wb").close()
    assert files.read_bytes(path) == b""


def test_an_open_file_can_be_removed(path):
    with opened(path) as file:
        files.remove(path)
        assert file.read() == TRICKY
    assert not path.exists()
    files.remove(path)


def test_a_file_is_replaced_although_it_is_being_read(path):
    (new := path.with_name("new")).write_bytes(b"new")
    closing = threading.Timer(0.05, path.open("rb").close)
    closing.start()
    files.replace(new, path)
    closing.join()
    assert files.read_bytes(path) == b"new"


def test_a_change_shows_although_the_times_are_set_back(path):
    status = path.stat()
    before_ns = files.changed_ns(str(path), status)
    time.sleep(0.05)
    path.write_bytes(TRICKY[::-1])
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    assert before_ns < files.changed_ns(str(path), path.stat()) < time.time_ns() + 10**9


@pytest.mark.parametrize(
    ("try_lock", "unlock", "is_locked"),
    [
        (file_locks.try_lock, file_locks.unlock, file_locks.is_locked),
        (file_locks.try_network_lock, file_locks.network_unlock, file_locks.is_network_locked),
    ],
)
def test_locks_belong_to_open_files_and_hinder_no_reader(path, try_lock, unlock, is_locked):
    with opened(path) as file, opened(path) as second:
        one, other = file.fileno(), second.fileno()
        assert not is_locked(other)
        assert try_lock(one)
        assert not try_lock(other, shared=True)
        assert second.read() == TRICKY
        unlock(one)
        assert try_lock(one, shared=True)
        assert is_locked(other)
        assert not try_lock(other)
        assert try_lock(other, shared=True)


@pytest.mark.process
def test_a_lock_ends_with_its_process(path):
    code = (
        "import sys; from parallelz.system import files;"
        "from parallelz.system.files import file_locks;"
        "file_locks.lock(files.open_fd(sys.argv[1], 0)); print(flush=True); input()"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    command = [sys.executable, "-c", code, path]
    with opened(path) as file, subprocess.Popen(command, **pipes) as holder:
        holder.stdout.readline()
        assert not file_locks.try_lock(file.fileno())
        holder.kill()
        file_locks.lock(file.fileno())


def test_new_files_are_private_in_an_open_directory(tmp_path):
    open_to_everyone(tmp_path, writable=True)
    with opened(tmp_path / "key", "wb") as file:
        access = privacy.access_of(file.fileno())
    assert (access.is_ours, access.is_open, access.others_may_write) == (True, False, False)
    privacy.make_private_dir(tmp_path / "a/b", parents=True)
    assert privacy.is_private(tmp_path / "a/b")
    with pytest.raises(FileExistsError):
        privacy.make_private_dir(tmp_path / "key", exist_ok=True)
    assert not privacy.is_private(tmp_path / "key")
    assert not privacy.is_private(tmp_path / "absent")


@pytest.mark.parametrize("writable", [False, True])
def test_an_open_directory_is_noticed_and_closed(tmp_path, writable):
    directory = privacy.new_private_dir("some-", tmp_path)
    open_to_everyone(directory, writable=writable)
    assert not privacy.is_private(directory)
    assert privacy.is_private(directory, may_be_read=True) is not writable
    privacy.forbid_writing(directory)
    assert privacy.is_private(directory, may_be_read=True)
    privacy.close_to_others(directory)
    assert privacy.is_private(directory)
