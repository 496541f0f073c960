"""Arrays in shared memory stay shared where they can, and can be read everywhere."""

import mmap
import multiprocessing
import os
import subprocess
import sys
import threading
from multiprocessing.shared_memory import SharedMemory
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from parallelz.serialize import payload
from parallelz.serialize.fingerprints.values import ValueHasher
from parallelz.serialize.reducers import shared
from parallelz.serialize.writable_arrays import with_writable_arrays
from parallelz.system.memory.mappings import private_memory


@pytest.fixture(scope="module", autouse=True)
def server():
    """Start the thread that hands out descriptors, so that no test leaves it behind."""
    shared._servers.setdefault(os.getpid(), shared._Server()).start()


def send(value):
    data, buffers = payload.dump(value)
    frames = [bytes(each) for each in buffers]
    return lambda: with_writable_arrays(payload.load(data, frames))


def move_to_another_host(monkeypatch):
    def refuse(*_, **__):
        raise ConnectionRefusedError

    monkeypatch.setattr("multiprocessing.connection.Client", refuse)


@pytest.mark.parametrize("count", [6, 60_000])
@pytest.mark.parametrize("is_bare", [True, False])
def test_an_array_is_shared_here_and_read_only_elsewhere(count, is_bare, monkeypatch):
    array = np.frombuffer(multiprocessing.RawArray("d", count)).reshape(3, -1)[1:, ::-1].T
    array[0, 1] = 1
    load = send(array if is_bare else SimpleNamespace(array=array))
    receive = load if is_bare else lambda: load().array
    expected = array.copy()
    receive()[1, 0] = 2
    assert array[1, 0] == 2
    move_to_another_host(monkeypatch)
    assert np.array_equal(receive(), expected)
    assert not receive().flags.writeable


@pytest.mark.process  # the resource tracker
def test_locks_queues_and_named_blocks_stay_shared():
    subprocess.run([sys.executable, __file__], check=True, timeout=100)


def share_with_myself():
    context = multiprocessing.get_context("spawn")
    counter, queue = context.Value("i"), context.SimpleQueue()
    received, line = send((counter, queue))()
    with received.get_lock():
        received.value += 1
    line.put("hello")
    assert (counter.value, queue.get()) == (1, "hello")
    lock = context.Lock()
    assert send(lock)().acquire()
    assert not lock.acquire(block=False)
    block = SharedMemory(create=True, size=8)
    receive = send(np.ndarray(2, "u1", block.buf, 3))
    receive()[1] = 7
    assert block.buf[4] == 7
    block.close()
    block.unlink()
    assert not receive().flags.writeable
    shared.pause_serving()
    assert threading.active_count() == 1


def test_an_array_in_our_own_memory_is_an_ordinary_one():
    assert send(np.frombuffer(private_memory(8)))().flags.writeable


@pytest.mark.linux(reason="only there are blocks files")
def test_a_later_block_of_the_same_name_is_not_taken_for_the_one_that_was_sent():
    path = Path(f"/dev/shm/test-{os.getpid()}")
    try:
        path.write_bytes(b"\7\0")
        with path.open("r+b") as file:
            block = mmap.mmap(file.fileno(), 0)
        receive = send(np.ndarray(2, "u1", block))
        receive()[1] = 1
        assert block[1] == 1
        path.unlink()
        assert receive().tolist() == [7, 0]
        path.write_bytes(b"\0\0")
        assert receive().tolist() == [7, 0]
    finally:
        path.unlink(missing_ok=True)


def test_a_bare_array_is_read_only_for_a_view_as_any_other():
    data, buffers = payload.dump(np.frombuffer(multiprocessing.RawArray("d", 2)))
    assert not payload.load(data, buffers).flags.writeable


def test_an_array_in_anonymous_memory_can_be_read():
    received = send(np.frombuffer(mmap.mmap(-1, 8)))()
    assert (received.tolist(), received.flags.writeable) == ([0], False)


def test_the_fingerprint_of_a_shared_array_is_that_of_its_content():
    dates = np.frombuffer(multiprocessing.RawArray("q", [1, 2]), "M8[s]")
    assert ValueHasher(str).digest(dates, "") == ValueHasher(str).digest(dates.copy(), "")


def test_a_tensor_is_shared_here_and_copied_with_a_warning_elsewhere(monkeypatch):
    tensor = pytest.importorskip("torch").tensor([1j, 2j]).share_memory_()
    assert send(tensor.conj())().tolist() == [-1j, -2j]
    warnings = []
    monkeypatch.setattr("parallelz.system.output.warn_user.warners", [warnings.append])
    receive = send(tensor[1:])
    receive()[0] = 3
    assert (tensor.tolist(), warnings) == ([1j, 3], [])
    move_to_another_host(monkeypatch)
    assert receive().tolist() == [2j]
    assert "will not see its writes" in warnings[0]


if __name__ == "__main__":
    share_with_myself()
