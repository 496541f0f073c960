"""A call in the engine's main thread that is not a task."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from concurrent.futures import Future
from typing import Generic, TypeVar

from parallelz.engine.tasks.workqueue import QueuedTask
from parallelz.ids import SessionId

T = TypeVar("T")

_numbers = itertools.count(1)


class MainThreadCall(Generic[T]):
    """A function that the main thread calls between two tasks.

    Attributes
    ----------
    future
        The result. Cancelling it prevents a call that has not begun.
    task
        The target of interrupts, so that they hit this call and nothing else.
    """

    def __init__(self, function: Callable[[], T]) -> None:
        self.function = function
        self.future: Future[T] = Future()
        self.task = QueuedTask(SessionId("visit"), next(_numbers), 1, None, b"")
