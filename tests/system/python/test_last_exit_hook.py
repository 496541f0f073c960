"""The function that runs after all exit hooks."""

import subprocess
import sys

import pytest

PROGRAM = """
import atexit
from parallelz.system.python.last_exit_hook import call_after_exit_hooks

call_after_exit_hooks(lambda: print("dropped"))
atexit._clear()  # as in a fork
atexit.register(print, "earlier")
call_after_exit_hooks(lambda: print("last"))
atexit.register(print, "later")
"""


@pytest.mark.process
def test_it_runs_after_earlier_and_later_hooks_and_only_at_exit():
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    assert printed.split() == ["later", "earlier", "last"]
