"""Lets a block survive one Ctrl-C, but not two."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType

from parallelz.system.python.signal_actions import exchange_handler


@contextmanager
def surviving_one_interrupt(tell: Callable[[], object]) -> Iterator[list[KeyboardInterrupt]]:
    """Let a block continue after the first Ctrl-C; a second one interrupts it as usual.

    At the first, `tell` is called, and the KeyboardInterrupt goes into the yielded list instead
    of being raised.
    """
    caught: list[KeyboardInterrupt] = []
    handler = signal.getsignal(signal.SIGINT)
    if not callable(handler) or threading.current_thread() is not threading.main_thread():
        yield caught
        return

    def handle(number: int, frame: FrameType | None) -> None:
        try:
            handler(number, frame)
        except KeyboardInterrupt as interrupt:
            if caught:
                raise
            caught.append(interrupt.with_traceback(None))
            with suppress(RuntimeError):  # the signal has interrupted a write to that stream
                tell()

    try:
        exchange_handler(signal.SIGINT, handle)
        yield caught
    finally:
        if signal.getsignal(signal.SIGINT) is handle:
            exchange_handler(signal.SIGINT, handler)
