"""Returns memory that tasks have freed to the system.

The C library keeps freed memory while anything after it is in use. One small array that a task
left behind can keep gigabytes on an idle engine.
"""

from __future__ import annotations

import math
import time

from parallelz.system.calls import find_malloc_trim
from parallelz.system.processes.process_memory import private_bytes

PERIOD_S = 0.1
STEADY_PERIOD_S = 1.0  # unless the process grows: the next tasks would need new pages again
GROWTH_BYTES = 32 * 1024**2
IDLE_SHARE = 50  # pause, in multiples of the time that a call takes: costs 2 % at most


class FreedMemory:
    """Gives the memory that tasks have freed back to the operating system, between tasks.

    The calls of ``malloc_trim`` are spaced out, so that they take at most about 2 % of the
    time.
    """

    def __init__(self) -> None:
        self._has_run = False
        self._next_s = self._steady_s = 0.0
        self._limit_bytes = 0  # beyond it, the process has grown

    def note_task(self) -> None:
        """Record that a task has run, so that `tick` gives freed memory back to the system."""
        self._has_run = True

    def tick(self, now_s: float) -> float:
        """Give the memory that tasks have freed back to the operating system, if that is due.

        Return the monotonic time at which to call this again, or infinity if nothing is
        pending.
        """
        if not self._has_run:
            return math.inf
        if self._next_s <= now_s < self._steady_s and private_bytes() < self._limit_bytes:
            self._next_s = now_s + PERIOD_S
        if now_s < self._next_s:
            return self._next_s
        self._has_run = False
        trim = find_malloc_trim()  # before the clock starts, because the first call is slow
        began_s = time.thread_time()  # on a busy host, the wait for a core is no cost
        trim(0)
        cost_s, ended_s = time.thread_time() - began_s, time.monotonic()
        self._next_s = ended_s + max(PERIOD_S, IDLE_SHARE * cost_s)
        self._steady_s = ended_s + STEADY_PERIOD_S
        self._limit_bytes = private_bytes() + GROWTH_BYTES
        return math.inf
