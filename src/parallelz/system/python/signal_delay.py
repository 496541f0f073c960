"""Defers signal handlers, so that a message or a fork is handled atomically.

Python runs a handler between any two instructions of the main thread, and the handler may
raise: Ctrl-C does, and so does a timeout set with `signal.alarm`. In the middle of a message,
that would lose a result, or leave tasks that are awaited but never sent.

Only Python's own table of handlers changes meanwhile, so handlers in C keep working. Blocking
the signals would not do: another thread would receive them, and Python would run the handler
here all the same.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

from parallelz.system.python.internals import getsignal
from parallelz.system.python.signal_actions import NUMBERS, Handler, exchange_handler


class SignalDelay:
    """Postpones the program's signal handlers during a critical section of the main thread.

    Attributes
    ----------
    harmless
        Handlers that need no delay.
    """

    def __init__(self) -> None:
        self.harmless: list[object] = []
        self._arrived: list[int] = []
        self._wake: Callable[[], object] = lambda: None
        self._is_on = False
        self._seen: tuple[object, ...] = ()  # all handlers at the last check
        self._delayed: dict[int, Handler] = {}  # the program's, by number of the signal
        self._note = self._take_signal  # one object, so that it can be recognized

    @property
    def is_due(self) -> bool:
        """Whether this is the main thread, and a postponed signal handler is waiting to run."""
        return bool(self._arrived) and threading.current_thread() is threading.main_thread()

    def hold(self, wake: Callable[[], object] = lambda: None) -> bool:
        """Start postponing signal handlers; return whether the caller must call `release`.

        Parameters
        ----------
        wake
            Called when a signal arrives. It should make the main thread stop waiting.
        """
        if self._is_on or threading.current_thread() is not threading.main_thread():
            return False
        handlers = tuple(map(getsignal, NUMBERS))
        if handlers != self._seen:
            self._wrap_handlers(handlers)
        for number in self._delayed:
            exchange_handler(number, self._note)
        # Only now, because until its turn comes, a handler can still raise an exception here.
        self._wake = wake
        self._is_on = True
        return True

    def release(self) -> None:
        """End the delay and run the handlers that are due. They may raise exceptions."""
        # First, because a handler that is back in its place can already raise an exception.
        self._is_on = False
        self._wake = lambda: None
        for number, handler in self._delayed.items():
            if getsignal(number) is self._note:
                exchange_handler(number, handler)
        if self._arrived:
            self._run_handlers()

    def _run_handlers(self) -> None:
        # Raising the signal again would also reach asyncio and handlers in C a second time.
        number = self._arrived.pop(0)
        try:
            if callable(handler := getsignal(number)):
                handler(number, sys._getframe())
        finally:
            if self._arrived:
                self._run_handlers()

    @contextmanager
    def held(self) -> Iterator[None]:
        """Postpone signals such as Ctrl-C until the end of a short block."""
        is_holding = self.hold()
        try:
            yield
        finally:
            if is_holding:
                self.release()

    def call_whole(self, function: Callable[[], object]) -> None:
        """Call a quick function, and postpone signals such as Ctrl-C until it ends."""
        with self.held():
            function()

    def disown(self) -> None:
        """End the postponing of signals in a fork, and restore the program's handlers.

        If another thread forks while the main thread postpones signals, nobody in the child
        would call `release`. The signals that are waiting belong to the parent, and are
        dropped.
        """
        self._arrived.clear()
        if self._is_on:
            self.release()

    def _wrap_handlers(self, handlers: tuple[object, ...]) -> None:
        for number, handler in zip(NUMBERS, handlers, strict=True):
            if handler is self._note:
                continue  # an exception kept `release` from replacing it
            if callable(handler) and handler not in self.harmless:
                self._delayed[number] = handler
            else:
                self._delayed.pop(number, None)
        self._seen = handlers

    def _take_signal(self, number: int, frame: FrameType | None) -> None:
        if not self._is_on:
            self._delayed[number](number, frame)
            return
        if number not in self._arrived:
            self._arrived.append(number)
        self._wake()


signal_delay = SignalDelay()
