"""Converts between timeouts and deadlines, which are times of `time.monotonic`."""

from __future__ import annotations

import math
import time


def limit_of(timeout: float | None) -> float | None:
    """Convert a user's `timeout` to the seconds to wait, or to None for no limit."""
    if timeout is None or timeout < 0:
        return None
    if math.isnan(timeout):  # no time would ever be later
        raise ValueError("timeout must be a number of seconds, not nan")
    return timeout


def deadline_of(timeout_s: float | None) -> float | None:
    """Return the `time.monotonic` time at which a timeout expires; None means never."""
    return None if timeout_s is None else time.monotonic() + timeout_s


def time_left(until_s: float | None) -> float | None:
    """Return the seconds until a monotonic deadline, at least 0; None without a deadline."""
    return None if until_s is None else max(until_s - time.monotonic(), 0.0)
