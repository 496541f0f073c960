"""The streams of a fork can be used by threads and signal handlers at once."""

import os
import signal
import subprocess
import sys
import threading

import pytest

from parallelz.system.output import pipes
from parallelz.system.output.pipes import PipeWriter

pytestmark = pytest.mark.linux(reason="only Linux forks the program")


@pytest.mark.parametrize("is_same_stream", [False, True])
def test_a_handler_may_wait_for_a_thread_that_writes(monkeypatch, is_same_stream):
    monkeypatch.setattr(pipes, "_LOCK_TIMEOUT_S", 0.1 if is_same_stream else 60)
    reader, fd = os.pipe()
    other_fd = fd if is_same_stream else os.open(os.devnull, os.O_WRONLY)
    data, was_written = bytes(1 << 20), []

    def read():
        os.read(reader, 1)  # so the main thread is in its long write
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        while os.read(reader, len(data)):
            pass

    def handle(*_):  # as when it logs, while another thread holds the logger's lock
        other = threading.Thread(target=PipeWriter(other_fd).write, args=[b"record\n"])
        other.start()
        other.join(30)
        was_written.append(not other.is_alive())

    usual = signal.signal(signal.SIGUSR1, handle)
    reading = threading.Thread(target=read)
    reading.start()
    try:
        PipeWriter(fd).write(data)
    finally:
        for each in {fd, other_fd}:
            os.close(each)
        reading.join()
        os.close(reader)
        signal.signal(signal.SIGUSR1, usual)
    assert was_written == [True]


@pytest.mark.process
def test_a_mock_of_popen_does_not_see_the_drain():
    program = """
from unittest import mock
import parallelz
with mock.patch("subprocess.Popen") as popen:
    assert parallelz.map(abs, [-1, -2], n=2) == [1, 2]
popen.assert_not_called()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_an_interrupted_write_leaves_the_stream_free():
    def interrupt(_frame, event, function):
        if event == "c_return" and function.__name__ == "acquire":
            raise TimeoutError  # as a handler of SIGALRM does

    with open(os.devnull, "w") as file:
        stream = PipeWriter(file.fileno())
        with pytest.raises(TimeoutError):  # noqa: PT012 - the error ends the profiling
            sys.setprofile(interrupt)
            stream.write(b"step\n")
        assert "unlocked" in repr(pipes._locks.pop(file.fileno()))
