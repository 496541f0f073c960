"""A client returns the memory of its maps to the system, but not between two of them."""

from __future__ import annotations

import math
import platform
import subprocess
import sys

import pytest

from parallelz.client.wire.memory import IDLE_S, IdleMemory


def test_memory_is_returned_once_after_the_last_task(monkeypatch):
    trims = []
    monkeypatch.setattr("parallelz.client.wire.memory.find_malloc_trim", lambda: trims.append)
    memory = IdleMemory()
    assert memory.tick(0.0, 0) == math.inf
    assert memory.tick(1.0, 1) == 1.0 + IDLE_S
    assert memory.tick(1.0 + IDLE_S, 2) == 1.0 + 2 * IDLE_S
    assert not trims
    assert memory.tick(1.0 + 2 * IDLE_S, 2) == math.inf
    assert memory.tick(9 * IDLE_S, 2) == math.inf
    assert trims == [0]


AFTER_A_MAP = """
import os, sys, time, parallelz
from parallelz.client.wire import memory
from parallelz.system.processes.process_memory import private_bytes

memory.IDLE_S = 2.0
count, size = map(int, sys.argv[1:])
with parallelz.Cluster(n=2, store="none") as client:
    before = private_bytes()
    view = client.load_balanced_view()
    kept = view.map_sync(bytes, [os.urandom(size) for _ in range(count)])[:: count // 10]
    end_s = time.monotonic() + 10
    while private_bytes() - before > 40e6 and time.monotonic() < end_s:
        time.sleep(0.05)
    print(private_bytes() - before)
"""


@pytest.mark.process
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="others have their own rules")
@pytest.mark.parametrize(("count", "size"), [(60_000, 1500), (900, 100_000)])
@pytest.mark.linux(reason="it tests the allocator of glibc")
def test_an_idle_client_shrinks_after_a_map(monkeypatch, tmp_path, count, size):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    command = [sys.executable, "-c", AFTER_A_MAP, str(count), str(size)]
    assert int(subprocess.check_output(command)) <= 40e6
