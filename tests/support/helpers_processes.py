"""Which processes were started for a cluster, and whether they have ended."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from pathlib import Path

import psutil


def words_of(process: psutil.Process) -> list[str]:
    """Return its command line: empty if it is hidden, or has ended, as it may at any moment."""
    try:
        return process.cmdline()
    except psutil.Error, OSError:  # the latter under Wine, while it exits
        return []


def children_of(pid: int) -> list[psutil.Process]:
    """Return the children of a process, without the host of its console on Windows."""
    children = psutil.Process(pid).children()
    return [each for each in children if "conhost.exe" not in " ".join(words_of(each))]


def survivors(processes: Iterable[psutil.Process], timeout_s: float) -> list[psutil.Process]:
    """Wait until these processes have ended; return those that have not.

    A zombie has ended. The first process of a container may take seconds to reap an orphan.
    """
    give_up_s = time.monotonic() + timeout_s
    alive = list(processes)
    while (alive := list(filter(_is_alive, alive))) and time.monotonic() < give_up_s:
        time.sleep(0.01)
    return alive


def _is_alive(process: psutil.Process) -> bool:
    try:
        # The main thread is a zombie before the others have ended and closed the files.
        is_zombie = process.status() == psutil.STATUS_ZOMBIE and process.num_threads() <= 1
        return process.is_running() and not is_zombie
    except psutil.NoSuchProcess:
        return False


def processes_of(profile_dir: Path) -> list[psutil.Process]:
    """Return all others that name this profile in their command lines."""
    processes = (each for each in psutil.process_iter() if each.pid != os.getpid())
    return [each for each in processes if str(profile_dir) in " ".join(words_of(each))]
