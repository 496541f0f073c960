"""Locks for the threads of one process, which its forks do not inherit."""

from __future__ import annotations

import os
import threading

_locks: dict[tuple[int, str], threading.RLock] = {}


def lock_of_process(name: str) -> threading.RLock:
    """Return this process's lock of that name; use it instead of a lock in a global variable.

    A fork would inherit a global lock in its present state. If another thread held it then, as
    while it prints the output of a `Pool`, the fork would wait for that lock for ever.
    """
    return _locks.setdefault((os.getpid(), name), threading.RLock())
