"""Runs the callbacks of users in a separate thread.

So a callback may wait for results without blocking the connections.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from queue import Empty, SimpleQueue

from parallelz.system.signals import waits

logger = logging.getLogger(__name__)

THREAD_IDLE_S = 1.0  # the thread ends after this time; the next call starts a new one


class CallbackThread:
    """Calls functions, such as the user's callbacks, in order in a background thread.

    The thread starts when it is needed, and ends after `idle_s` seconds without work.
    """

    def __init__(self, idle_s: float = THREAD_IDLE_S) -> None:
        self._calls: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self._idle_s = idle_s
        self._lock = threading.RLock()  # guards start and end of the thread
        self._thread: threading.Thread | None = None

    def call(self, function: Callable[[], object]) -> None:
        """Call `function` soon, in the thread. Its errors are logged.

        Python starts no thread while a program exits. Then `close` makes
        the call.
        """
        with self._lock:
            self._calls.put(function)
            if self._thread is not None:
                return
            thread = threading.Thread(target=self._run, name="parallelz-callbacks", daemon=True)
            if self._thread is None:  # otherwise a destructor has just called this method
                self._thread = thread
                try:
                    thread.start()
                except RuntimeError:
                    self._thread = None

    @property
    def is_current(self) -> bool:
        """Whether the calling code runs in the background thread for callbacks.

        Such code must not wait for another callback, because that could start only after it has
        returned.
        """
        return threading.current_thread() is self._thread

    def close(self) -> None:
        """Wait until all queued callbacks have run, and end their background thread.

        A callback that is queued later still runs, in a thread that ends right after it.
        """
        with self._lock:
            self._idle_s = 0.0
            self._calls.put(lambda: None)  # wakes the thread
            thread = self._thread
        if thread is None:
            self._run()
        elif thread is not threading.current_thread():
            waits.join(thread)

    def _run(self) -> None:
        while (function := self._next()) is not None:
            try:
                function()
            except BaseException:  # even after sys.exit(), run the other callbacks
                logger.exception("a callback of a result failed")
            del function  # otherwise its result would live until the next call

    def _next(self) -> Callable[[], object] | None:
        """Wait for the next queued callback and return it; return None if none comes in time.

        The thread then ends. That is decided under the lock, so that no callback is lost.
        """
        try:
            return self._calls.get(timeout=self._idle_s)
        except Empty:
            pass
        with self._lock:
            if not self._calls.empty():
                return self._calls.get()
            self._thread = None
            return None
