"""An event that is set when a launched process exits."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

logger = logging.getLogger(__name__)


class ExitEvent:
    """An event that happens once and then calls its callbacks, whose errors are logged."""

    def __init__(self) -> None:
        self._event = threading.Event()
        self._callbacks: list[Callable[[], None]] = []
        self._lock = threading.Lock()  # guards the callbacks

    @property
    def is_set(self) -> bool:
        """Whether the process has exited."""
        return self._event.is_set()

    def wait(self, timeout_s: float | None = None) -> bool:
        """Wait until the process has exited; return whether it has."""
        return self._event.wait(timeout_s)

    def add_callback(self, callback: Callable[[], None]) -> None:
        """Call `callback` at the end, in the thread that calls `set`, or now if it is over."""
        with self._lock:
            if not self._event.is_set():
                self._callbacks.append(callback)
                return
        _call(callback)

    def set(self) -> None:
        """Record the exit, and call all callbacks."""
        with self._lock:
            self._event.set()
            callbacks, self._callbacks = self._callbacks, []
        for callback in callbacks:
            _call(callback)


def _call(callback: Callable[[], None]) -> None:
    try:
        callback()
    except Exception:
        logger.exception("! a callback for the end of a process failed")
