"""Ending what the tasks of an engine have left."""

from __future__ import annotations

import subprocess
import sys

import pytest
from helpers_controllers import wait_for

from parallelz.system.processes.descendants import (
    find,
    is_resource_tracker,
    kill_before_trackers,
)

LEAVES_A_BLOCK = """
import sys
from multiprocessing import resource_tracker, shared_memory
block = shared_memory.SharedMemory(create=True, size=8)
print(block.name, resource_tracker._resource_tracker._pid, flush=True)
sys.stdin.read()
"""


@pytest.mark.process
@pytest.mark.posix(reason="only there does a process track shared memory")
def test_a_resource_tracker_cleans_up_after_the_others_are_killed():
    from multiprocessing.shared_memory import SharedMemory

    command = [sys.executable, "-W", "ignore", "-c", LEAVES_A_BLOCK]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        name, tracker = program.stdout.readline().decode().split()
        wait_for(lambda: is_resource_tracker(find(int(tracker))))  # at first it is a fork
        kill_before_trackers([int(tracker), program.pid], 60.0)
        assert program.wait(60) < 0
    with pytest.raises(FileNotFoundError):
        SharedMemory(name)
