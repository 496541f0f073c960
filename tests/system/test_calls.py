"""What Python lacks is asked of the system itself, as with conda's Python."""

from __future__ import annotations

import os
import select
import subprocess

import pytest

from parallelz.system.calls import PIPE_BYTES, copying_to, open_pidfd
from parallelz.system.memory.memory_files import new_memory_file

pytestmark = pytest.mark.linux(reason="only Linux has these")


@pytest.fixture(autouse=True, params=["of Python", "of the system"])
def _calls(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "of the system":
        monkeypatch.delattr(os, "pidfd_open", raising=False)
        monkeypatch.delattr(os, "memfd_create", raising=False)


def test_the_descriptor_of_a_process_tells_its_end() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        descriptor = open_pidfd(process.pid)
        assert not os.get_inheritable(descriptor)
        assert select.select([descriptor], [], [], 0)[0] == []
        process.communicate()
        assert select.select([descriptor], [], [], 10)[0] == [descriptor]
    os.close(descriptor)
    with pytest.raises(ProcessLookupError):
        open_pidfd(process.pid)


def test_a_file_in_memory_is_on_no_disk() -> None:
    descriptor = new_memory_file("some-name")
    assert not os.get_inheritable(descriptor)
    assert os.readlink(f"/proc/self/fd/{descriptor}").startswith("/memfd:some-name")
    os.close(descriptor)


@pytest.mark.parametrize("pipe_bytes", [PIPE_BYTES, -1])  # the system refuses the second
def test_a_range_of_a_file_is_copied_whole(tmp_path, monkeypatch, pipe_bytes) -> None:
    monkeypatch.setattr("parallelz.system.calls.PIPE_BYTES", pipe_bytes)
    data, path = os.urandom(3 * PIPE_BYTES), tmp_path / "copy"
    with open(new_memory_file("source"), "wb", 0) as source, path.open("wb", 0) as copy:
        source.write(data)
        copy.write(b"before")
        fds = os.listdir("/proc/self/fd")
        with copying_to(copy.fileno()) as append:
            append(source.fileno(), 5, len(data) - 8)
            append(source.fileno(), 0, 1)
            assert path.read_bytes() == b"before" + data[5:-3] + data[:1]
            with pytest.raises(OSError, match="shorter"):
                append(source.fileno(), len(data) - 1, 2)
        assert os.listdir("/proc/self/fd") == fds
