"""A client returns the memory of its maps to the system, but not between two of them."""

from __future__ import annotations

import math
import platform
import subprocess
import sys

import pytest

from parallelz.client.wire.memory import IDLE_S, TASK_COUNT_MIN, IdleMemory


def test_memory_is_returned_once_after_the_last_of_many_tasks(monkeypatch):
    trims = []
    monkeypatch.setattr("parallelz.client.wire.memory.find_malloc_trim", lambda: trims.append)
    memory = IdleMemory()
    assert memory.tick(0.0, TASK_COUNT_MIN - 1) == math.inf
    assert memory.tick(1.0, TASK_COUNT_MIN) == 1.0 + IDLE_S
    assert memory.tick(1.0 + IDLE_S, TASK_COUNT_MIN + 1) == 1.0 + 2 * IDLE_S
    assert not trims
    assert memory.tick(1.0 + 2 * IDLE_S, TASK_COUNT_MIN + 1) == math.inf
    assert memory.tick(9 * IDLE_S, TASK_COUNT_MIN + 2) == math.inf
    assert trims == [0]


AFTER_A_MAP = """
import os, time, parallelz
from parallelz.client.wire import memory
from parallelz.system.processes import private_bytes

memory.IDLE_S = 2.0
with parallelz.Cluster(n=2, store="none") as client:
    before = private_bytes()
    view = client.load_balanced_view()
    kept = view.map_sync(bytes, [os.urandom(1500) for _ in range(60_000)])[::1000]
    end_s = time.monotonic() + 10
    while private_bytes() - before > 40e6 and time.monotonic() < end_s:
        time.sleep(0.05)
    print(private_bytes() - before)
"""


@pytest.mark.process
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="others have their own rules")
def test_an_idle_client_shrinks_after_a_map(monkeypatch, tmp_path):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    assert int(subprocess.check_output([sys.executable, "-c", AFTER_A_MAP])) <= 40e6
