"""Ends a forked worker of a map that waits for a thread of the program, which it lacks.

The supervisor looks, and not the engine, because the waiting call may hold the GIL.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from parallelz.engine.isolation import inheriting
from parallelz.engine.supervisor.children import Child
from parallelz.system.processes.native_threads import endless_waits

PERIOD_S = 1.0

REASON = (
    "the task waits for a thread that will never answer. Workers are forks of your program, and"
    " lack its threads. Create the object that owns the thread inside the function, or pass"
    ' context="spawn"'
)


class DeadlockWatch:
    """Ends an engine if all threads of its task wait for each other at two looks in a row."""

    def __init__(self) -> None:
        resources = inheriting.resources()
        self._due_s = 0.0 if resources is not None and resources.has_threads else math.inf
        self._waits: dict[int, list[str]] = {}  # by pid

    def tick(self, children: Iterable[Child], now_s: float) -> float:
        """Look if it is time; return when to look again."""
        if now_s >= self._due_s:
            self._due_s = now_s + PERIOD_S
            before, self._waits = self._waits, {}
            for child in children:
                # The one thread that stays awake is the engine's I/O thread.
                waits = self._waits[child.pid] = endless_waits(child.pid, awake_count=1)
                if waits and waits == before.get(child.pid):
                    child.end(REASON, now_s)
        return self._due_s
