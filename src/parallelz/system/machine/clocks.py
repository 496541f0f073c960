"""A clock that stops while the computer sleeps, unlike `time.monotonic` on Windows."""

from __future__ import annotations

import functools
import sys
import time
from collections.abc import Callable

awake_s: Callable[[], float]
"""Return the seconds for which the computer has been awake. Only differences have a meaning."""

if sys.platform == "win32":
    import ctypes

    from parallelz.system import win32

    try:
        _query = win32.function(
            "kernelbase", "QueryUnbiasedInterruptTimePrecise", None, ctypes.c_void_p
        )
    except AttributeError:  # Wine has only the one that ticks every 16 ms
        _query = win32.function("kernel32", "QueryUnbiasedInterruptTime", None, ctypes.c_void_p)

    def _unbiased_s() -> float:
        ticks = ctypes.c_uint64()
        _query(ctypes.byref(ticks))
        return ticks.value / 1e7

    awake_s = _unbiased_s
elif sys.platform == "linux":
    awake_s = functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC)  # unlike BOOTTIME
else:
    awake_s = time.monotonic
