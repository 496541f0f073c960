"""Recognises a value that a program has taken from a clock, and that differs in each run."""

from __future__ import annotations

import datetime
import time

import psutil


def is_clock_reading(value: object) -> bool:
    """Return whether a value is a time during this run, as in ``T0 = time.time()``."""
    if type(value) is datetime.datetime:
        value = value.timestamp() if value.year > 1970 else None
    if type(value) is not float or value.is_integer():
        return False
    age_s = time.time() - psutil.Process().create_time() + 1  # it may be rounded to seconds
    clocks = (time.time, time.monotonic, time.perf_counter)
    # The age includes a laptop's sleep, but the last two clocks do not. So it may exceed their
    # readings, and every small number would count.
    return any(0 <= clock() - value <= min(age_s, clock() / 2) for clock in clocks)
