"""What Python lacks is asked of the system itself, as with conda's Python."""

from __future__ import annotations

import os
import select
import subprocess
import sys

import pytest

from parallelz.system.calls import new_memory_file, open_pidfd

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these")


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
