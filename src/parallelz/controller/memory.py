"""Reuses memory while tasks flow, and returns it to the system after many tasks or much data.

A few objects in reference cycles keep whole blocks of freed memory alive until the garbage
collector runs, which is rare here. The C library also keeps freed memory for later use. After a
million tasks, this amounts to more than 100 MB, possibly on a login node that others use too.
"""

from __future__ import annotations

import gc

from parallelz.system.calls import find_malloc_trim

WAVE_COUNT_MIN = 50_000  # live tasks; fewer leave too little behind
RECEIVED_BYTES_MIN = 16 * 1024 * 1024
EBB = 8  # a wave is over when an eighth of it is left
DELAYS_S = (1.0, 10.0)  # twice, because the recorder may still need some of it
REUSED_BYTES = 8 * 1024 * 1024


def reuse_memory() -> None:
    """Make the C library keep some freed memory, so that later messages can reuse it.

    Getting new pages from the system takes longer than filling them. Allocating and freeing one
    large block is enough to make glibc keep that much.

    `give_back_memory` returns it, except for what ZeroMQ's thread has freed.
    """
    # Once a block has been freed, glibc keeps up to twice its size per thread; see mallopt(3).
    bytes(REUSED_BYTES)


def give_back_memory() -> None:
    """Collect garbage, and make the C library return its free memory to the system.

    This takes milliseconds if few objects are alive.
    """
    gc.collect()
    find_malloc_trim()(0)


class MemoryReturn:
    """Returns freed memory to the system after a burst of many tasks or much data.

    It tries to wait for the end of the burst, because collecting garbage is slow while many
    tasks are live.
    """

    def __init__(self) -> None:
        self._peak_count = 0
        self._seen_bytes = 0
        self._due_s: list[float] = []

    def update(self, live_count: int, received_bytes: int, now_s: float) -> None:
        """Watch the controller's load, and return freed memory to the system after a burst.

        `live_count` is the number of unfinished tasks, and `received_bytes` is a running total.
        """
        if live_count > self._peak_count:
            self._peak_count = live_count
        if self._peak_count >= WAVE_COUNT_MIN and live_count * EBB < self._peak_count:
            self._peak_count = live_count
            self._due_s = [now_s + delay_s for delay_s in DELAYS_S]
        if received_bytes - self._seen_bytes >= RECEIVED_BYTES_MIN:
            self._seen_bytes = received_bytes
            self._due_s = [now_s + delay_s for delay_s in DELAYS_S]
        if self._due_s and now_s >= self._due_s[0]:
            self._due_s.pop(0)
            give_back_memory()

    def next_deadline_s(self) -> float | None:
        """Return when `update` should return memory to the system; None if that is not due."""
        return self._due_s[0] if self._due_s else None
