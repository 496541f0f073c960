"""Releases a lock whose ``with`` block an interrupt has skipped."""

from __future__ import annotations

from threading import RLock

from parallelz.system.python.internals import times_held


class LockGuard:
    """Use it as ``with LockGuard(lock), lock:`` where the main thread may take a lock.

    Python 3.14 skips ``__exit__`` if a signal's handler raises just after ``__enter__``. Other
    threads would then wait for ever for that lock.
    """

    __slots__ = ("_count", "_lock")

    def __init__(self, lock: RLock) -> None:
        self._lock, self._count = lock, times_held(lock)

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, _error: object, _trace: object) -> None:
        if kind is not None and times_held(self._lock) > self._count:
            self._lock.release()
