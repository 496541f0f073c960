"""Shields the engine's own code from signal handlers and timers that tasks have left behind.

Python runs a handler between any two instructions of the main thread. Many handlers raise an
exception, for example on a timeout. In the middle of a message, that would end the engine.
"""

from __future__ import annotations

import contextlib
import logging
import signal
import time
from _signal import getsignal  # type: ignore[import-not-found]
from collections.abc import Callable, Container, Iterator
from functools import partial
from types import FrameType

from parallelz.system.signal_actions import Handler, exchange_handler
from parallelz.system.signal_errors import NUMBERS

logger = logging.getLogger(__name__)


# Without the enums of the module `signal`, which make `getsignal` ten times slower.
SIGALRM = int(getattr(signal, "SIGALRM", 0))  # Windows imports this module, too


class SignalHandlers:
    """Guards the handlers that tasks install.

    Parameters
    ----------
    own
        The handlers of the engine, which need no guard.
    is_in_task
        Returns whether a task is running.
    """

    def __init__(self, own: Container[object], is_in_task: Callable[[], bool]) -> None:
        self._own = own
        self._is_in_task = is_in_task
        self._seen: tuple[object, ...] = ()

    def guard(self) -> None:
        """Wrap the handlers that the last tasks have installed. Only for the main thread."""
        handlers = tuple(map(getsignal, NUMBERS))
        if handlers == self._seen:
            return
        for number, handler in zip(NUMBERS, handlers, strict=True):
            is_left = callable(handler) and handler not in self._own
            if is_left and getattr(handler, "func", None) != self._guarded:
                exchange_handler(number, partial(self._guarded, handler))
        self._seen = tuple(map(getsignal, NUMBERS))

    def _guarded(self, handler: Handler, number: int, frame: FrameType | None) -> None:
        """Call a handler, whose errors only reach tasks."""
        try:
            handler(number, frame)
        except BaseException:
            if self._is_in_task():
                raise
            logger.exception("! a signal handler of an earlier task has raised an error")


def stop_alarm() -> None:
    """Stop a timer that the last task has left running, so that it interrupts no other task.

    The handler of a `signal.alarm` usually raises an exception, to limit the time of a call. If
    the call fails, many programs forget to stop the timer. Periodic timers keep running,
    because their handlers are meant to outlast the task.
    """
    if callable(getsignal(SIGALRM)):
        left_s, period_s = signal.getitimer(signal.ITIMER_REAL)
        if left_s and not period_s:
            signal.setitimer(signal.ITIMER_REAL, 0.0)


@contextlib.contextmanager
def without_alarm() -> Iterator[None]:
    """Stop the timer of the running task while others run in the block."""
    if not callable(getsignal(SIGALRM)):
        yield
        return
    left_s, period_s = signal.setitimer(signal.ITIMER_REAL, 0.0)
    start_s = time.monotonic()
    handler = signal.getsignal(SIGALRM)
    try:
        yield
    finally:
        signal.signal(SIGALRM, handler)
        if left_s:
            left_s -= time.monotonic() - start_s
            signal.setitimer(signal.ITIMER_REAL, max(left_s, 1e-6), period_s)
