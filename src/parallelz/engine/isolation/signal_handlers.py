"""Shields the engine's own code from signal handlers that tasks have left behind.

Python runs a handler between any two instructions of the main thread. Many handlers raise an
exception, for example on a timeout. In the middle of a message, that would end the engine.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Container
from functools import partial
from types import FrameType

from parallelz.system.python.internals import getsignal
from parallelz.system.python.signal_actions import NUMBERS, Handler, exchange_handler

logger = logging.getLogger(__name__)


class SignalHandlers:
    """Keeps the signal handlers that tasks have left behind from crashing the engine.

    If such a handler raises an exception while no task is running, the error is only logged.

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
        """Wrap the signal handlers that tasks have installed, so they cannot end the engine.

        Call this in the main thread.
        """
        handlers = tuple(map(getsignal, NUMBERS))
        if handlers == self._seen:
            return
        for number, handler in zip(NUMBERS, handlers, strict=True):
            is_left = callable(handler) and handler not in self._own
            if is_left and getattr(handler, "func", None) != self._guarded:
                exchange_handler(number, partial(self._guarded, handler))
        self._seen = tuple(map(getsignal, NUMBERS))

    def _guarded(self, handler: Handler, number: int, frame: FrameType | None) -> None:
        """Call a task's signal handler; between tasks, only log its error."""
        try:
            handler(number, frame)
        except BaseException:
            if self._is_in_task():
                raise
            logger.exception("! a signal handler of an earlier task has raised an error")
