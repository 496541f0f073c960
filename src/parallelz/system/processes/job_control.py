"""Processes that are stopped and continued, as by Ctrl-Z and ``fg``."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Collection

from parallelz.system.processes.descendants import Process, ProcessTree, send, stderr_of
from parallelz.system.processes.pids import state_of
from parallelz.system.processes.process_signals import SIGCONT, SIGSTOP


def is_stopped(pid: int) -> bool:
    """Return whether a signal has stopped a process. A debugger's hold does not count."""
    # Terminals on Windows stop nothing.
    return sys.platform != "win32" and state_of(pid) == "stopped"


def stop_families(pids: Collection[int]) -> list[Process]:
    """Pause these processes and all their descendants; return those that were reached."""
    tree = ProcessTree()
    roots = [tree.processes[pid] for pid in pids if pid in tree.processes]
    return send([*roots, *(each for pid in pids for each in tree.family(pid))], SIGSTOP)


def resume(stopped: Collection[Process]) -> None:
    """Send SIGCONT to the processes that `stop_families` has paused."""
    send(stopped, SIGCONT)


def advice_for_stopped(pid: int) -> str:
    """Return the commands that resume or kill a stopped process, as text for a message."""
    if sys.platform == "win32":
        return f"Resume Process in `resmon`; `taskkill /F /PID {pid}` ends it"
    return f"`kill -CONT {pid}`; `kill -9 {pid}` ends it"


def write_to_stderr_of(pid: int, text: str) -> None:
    """Write a message to the stderr of another, stopped process; never wait or fail."""
    if sys.platform == "win32":
        return
    with contextlib.suppress(OSError):
        if path := stderr_of(pid):
            fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_NONBLOCK | os.O_NOCTTY)
            try:
                os.write(fd, text.encode())
            finally:
                os.close(fd)
