"""What we read about processes and memory agrees with psutil."""

import os
import subprocess
import sys
import time

import psutil
import pytest

from parallelz.system.memory import limits
from parallelz.system.processes import children, descendants
from parallelz.system.processes.pids import state_of

pytestmark = pytest.mark.process


def becomes(pid, state):
    give_up_s = time.monotonic() + 30
    while state_of(pid) != state and time.monotonic() < give_up_s:
        time.sleep(0.01)
    return state_of(pid) == state


def test_the_command_the_variables_and_the_state_of_a_child():
    command = [sys.executable, "-c", "print(flush=True); input()", "a b", ""]
    variables = {"LONG": "x=" * 5000, "LAST": "1"}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with children.start(command, variables=variables, **pipes) as child:
        try:
            child.stdout.readline()
            seen = psutil.Process(child.pid)
            assert descendants.command_of(child.pid) == seen.cmdline()
            assert descendants.variables_of(child.pid).items() >= variables.items()
            assert descendants.ProcessTree().processes[child.pid].parent == os.getpid()
            assert state_of(child.pid) == "other"
            seen.suspend()
            assert becomes(child.pid, "stopped")
        finally:
            child.kill()
    assert becomes(child.pid, "ended")


def test_the_available_memory_of_the_machine():
    expected = psutil.virtual_memory().available
    assert expected / 4 < limits._available_on_machine() < expected * 4  # others allocate, too
