"""Notices Ctrl-C in a block whose code may catch the KeyboardInterrupt."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from parallelz.system.python.signal_actions import exchange_handler


@contextmanager
def noting_interrupts() -> Iterator[list[int]]:
    """Yield a list that gets an entry at each Ctrl-C, which otherwise has its usual effect.

    In other threads than the main one, it stays empty, because they are never interrupted.
    """
    noted: list[int] = []
    is_main = threading.current_thread() is threading.main_thread()
    if not (is_main and callable(handler := signal.getsignal(signal.SIGINT))):
        yield noted
        return

    def handle(number: int, frame: FrameType | None) -> None:
        noted.append(number)
        handler(number, frame)

    try:
        exchange_handler(signal.SIGINT, handle)
        yield noted
    finally:
        if signal.getsignal(signal.SIGINT) is handle:
            exchange_handler(signal.SIGINT, handler)
