"""Kills a forked worker of a map that is deadlocked on a thread of the user's program.

A fork has only the thread that forked it, so a task that waits for another thread of the
program would wait forever. The worker's parent does the checking, because the waiting call may
hold the GIL.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Protocol

from parallelz.system.processes.native_threads import endless_waits, handles_any
from parallelz.system.processes.process_signals import signals_named
from parallelz.system.unsharing.resources import ProgramResources

PERIOD_S = 1.0
SIGNAL_WAIT_MAX_S = 30.0

_WAKING = signals_named("SIGALRM", "SIGCHLD", "SIGHUP", "SIGIO", "SIGUSR1", "SIGUSR2")

REASON = (
    "the task waits for a thread that will never answer. Workers are forks of your program, and"
    " lack its threads. Create the object that owns the thread inside the function, or pass"
    ' context="spawn"'
)
_REASON_WITH_HANDLER = f"{REASON}. If it waits that long for a signal, use parallelz.Pool"
STUCK_REASONS = (REASON, _REASON_WITH_HANDLER)


class Watched(Protocol):
    """What the check for deadlocks needs of a worker: its pid, and a way to kill it."""

    pid: int

    def end(self, reason: str, now_s: float, /) -> None:
        """Kill the worker, and record the reason for the error of its task."""


class DeadlockWatch:
    """Kills a forked worker whose task waits for a thread that does not exist there.

    A worker counts as stuck if all threads of its task are in the same endless waits in two
    checks in a row. If a signal handler could end the wait, it gets `SIGNAL_WAIT_MAX_S`.

    Parameters
    ----------
    resources
        What the program had at the fork, such as threads. None: the workers are not the forks
        of a map, and are not checked.
    own_thread_count
        How many threads of each worker stay awake whatever its task does.
    """

    def __init__(self, resources: ProgramResources | None, own_thread_count: int) -> None:
        self._own_thread_count = own_thread_count
        self._due_s = 0.0 if resources is not None and resources.has_threads else math.inf
        self._waits: dict[int, tuple[list[str], float]] = {}  # and since when, by pid

    def tick(self, children: Iterable[Watched], now_s: float) -> float:
        """Kill the workers that are deadlocked; return the monotonic time of the next check."""
        if now_s >= self._due_s:
            self._due_s = now_s + PERIOD_S
            before, self._waits = self._waits, {}
            for child in children:
                waits = endless_waits(child.pid, awake_count=self._own_thread_count)
                earlier, since_s = before.get(child.pid, ([], now_s))
                if not waits or waits != earlier:
                    since_s = now_s
                elif not handles_any(child.pid, _WAKING):
                    child.end(REASON, now_s)
                elif now_s - since_s >= SIGNAL_WAIT_MAX_S:
                    child.end(_REASON_WITH_HANDLER, now_s)
                self._waits[child.pid] = waits, since_s
        return self._due_s
