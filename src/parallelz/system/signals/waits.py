"""Waits that Ctrl-C can end. On Windows, it cannot end those of `threading`."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable

from parallelz.system.processes.own_signals import WAIT_MAX_S


def interruptibly(
    wait: Callable[[float | None], object], timeout_s: float | None = None
) -> bool:
    """Call `wait`, such as `Event.wait`, so that Ctrl-C can interrupt it even on Windows.

    Return whether it has returned true within `timeout_s`.
    """
    if math.isinf(WAIT_MAX_S):
        return bool(wait(timeout_s))
    until_s = math.inf if timeout_s is None else time.monotonic() + timeout_s
    while (left_s := until_s - time.monotonic()) > WAIT_MAX_S:
        if wait(WAIT_MAX_S):
            return True
    return bool(wait(max(left_s, 0.0)))


def join(thread: threading.Thread, timeout_s: float | None = None) -> None:
    """Like `Thread.join`, but Ctrl-C can interrupt it on Windows, too."""

    def has_ended(wait_s: float | None) -> bool:
        thread.join(wait_s)
        return not thread.is_alive()

    interruptibly(has_ended, timeout_s)
