"""Frees the reference cycles that tasks leave, before they take the memory of later tasks.

Python collects cycles by the number of objects, whatever their size. So a worker looks at its
own size between tasks, and collects when it has grown.
"""

from __future__ import annotations

import gc
import math
import time

from parallelz.system.calls import find_malloc_trim
from parallelz.system.machine.cores import usable_core_count
from parallelz.system.memory.limits import available_bytes
from parallelz.system.processes.process_memory import private_bytes

LOOK_PERIOD_S = 0.005  # a look takes microseconds, and tasks fill some megabytes meanwhile
GROWTH_BYTES = 32 * 1024**2
PAUSE_FACTOR = 50  # between collections, in multiples of their time, unless memory is short
SHORT_FACTOR = 4


class Garbage:
    """Decides when a run of the garbage collector between two tasks is worth its time.

    `size` is the memory that the process uses at first, and `limit` is the most that it may
    use, both in bytes.
    """

    def __init__(self, size: int, limit: float = math.inf) -> None:
        self._clean_bytes, self._limit = size, limit
        self._collect_s = 0.0

    def collect_if_grown(self, size: int, now_s: float) -> int:
        """Collect garbage if the process has grown by over 32 MiB; return its size in bytes.

        `size` is the size now, which is returned unchanged if no collection is due.
        """
        self._clean_bytes = min(self._clean_bytes, size)
        growth = size - self._clean_bytes
        is_due = growth > GROWTH_BYTES and (
            now_s >= self._collect_s
            or size + SHORT_FACTOR * growth > self._limit
            or is_short(growth)
        )
        return self.collect() if is_due else size

    def collect(self) -> int:
        """Free the reference cycles that tasks have left; return the process size in bytes."""
        cpu_s = time.thread_time()
        free_garbage()
        self._collect_s = time.monotonic() + PAUSE_FACTOR * (time.thread_time() - cpu_s)
        self._clean_bytes = private_bytes()
        return self._clean_bytes


def free_garbage() -> None:
    """Shrink this process by freeing the objects that nothing can reach any more.

    Collecting is not enough, because the C allocator keeps freed memory for reuse.
    """
    gc.collect()
    find_malloc_trim()(0)


def is_short(nbytes: int) -> bool:
    """Return whether the host would run short of memory if each engine held `nbytes` more."""
    return available_bytes() < (SHORT_FACTOR + usable_core_count()) * nbytes
