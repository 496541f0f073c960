"""Limits the time of a query, because a pattern such as ``(a+)+$`` can take forever.

A system timer sends signals to the main thread. `re` handles signals while it searches. SQLite
does so while it runs a statement, because it regularly calls a progress handler in Python.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from types import FrameType

from parallelz.system.signals.timers import PeriodicTimer

CHECK_PERIOD_S = 0.5


class TimeLimit:
    """A context manager that raises TimeoutError in its block after a time limit.

    This works only in the main thread, because other threads cannot handle signals.

    Parameters
    ----------
    is_wanted
        Called regularly. The block is also interrupted when this returns False.

    Attributes
    ----------
    is_over
        Whether the block was interrupted. Code in the block may have replaced the TimeoutError
        by another error.
    """

    def __init__(self, timeout_s: float, is_wanted: Callable[[], bool]) -> None:
        self.is_over = False
        self._until_s = time.monotonic() + timeout_s
        self._is_wanted = is_wanted
        self._timer: PeriodicTimer | None = None
        self._is_in_block = False

    def __enter__(self) -> None:
        if threading.current_thread() is threading.main_thread():
            self._timer = PeriodicTimer(CHECK_PERIOD_S, self._check)
        self._is_in_block = True

    def __exit__(self, *_: object) -> None:
        self._is_in_block = False
        if self._timer is not None:
            self._timer.stop()

    def _check(self, number: int, frame: FrameType | None) -> None:
        # An error in `__enter__` or `__exit__` would leave the timer running.
        if not self._is_in_block or (frame is not None and frame.f_globals is globals()):
            return
        if time.monotonic() > self._until_s or not self._is_wanted():
            self.is_over = True
            raise TimeoutError("it takes too long")
