"""Returns memory that tasks have freed to the system.

The C library keeps freed memory while anything after it is in use. One small array that a task
left behind can keep gigabytes on an idle engine.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable

PERIOD_S = 0.1
IDLE_SHARE = 50  # pause, in multiples of the time that a call takes: costs 2 % at most


class FreedMemory:
    """Returns freed memory between tasks, as often as is cheap."""

    def __init__(self) -> None:
        self._trim: Callable[[int], object] | None = None
        self._has_run = False
        self._next_s = 0.0

    def note_task(self) -> None:
        """Note that a task has run, which may have freed memory."""
        self._has_run = True

    def tick(self, now_s: float) -> float:
        """Return freed memory if that is due; return when to call this again."""
        if not self._has_run:
            return math.inf
        if now_s < self._next_s:
            return self._next_s
        self._has_run = False
        if self._trim is None:
            self._trim = _trim_function()
        began_s = time.monotonic()
        self._trim(0)
        ended_s = time.monotonic()
        self._next_s = ended_s + max(PERIOD_S, IDLE_SHARE * (ended_s - began_s))
        return math.inf


def _trim_function() -> Callable[[int], object]:
    """Return `malloc_trim` of glibc; other C libraries free memory by themselves."""
    if sys.platform != "linux":
        return lambda _: None
    import ctypes  # slow to import, and used only here

    trim: Callable[[int], object] = getattr(ctypes.CDLL(None), "malloc_trim", lambda _: None)
    return trim
