"""Replaces functions of the standard library for as long as any cached task needs that."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable

from parallelz.system.processes.own_signals import call_in_children

Hook = tuple[object, str, object]
"""A module or class, the name of a function in it, and the wrapper that replaces this."""


class TemporaryHooks:
    """Hooks that are installed while they have a holder, which can be any object."""

    def __init__(self, hooks: Callable[[], Iterable[Hook]]) -> None:
        self._hooks = hooks
        self._holders: set[object] = set()
        self._originals: list[Hook] = []
        self._renew_lock()
        call_in_children(self._renew_lock)

    def _renew_lock(self) -> None:
        self._lock = threading.Lock()

    def hold(self, holder: object) -> None:
        with self._lock:
            self._holders.add(holder)
            if not self._originals:
                for home, name, new in self._hooks():
                    self._originals.append((home, name, getattr(home, name)))
                    setattr(home, name, new)

    def release(self, holder: object) -> None:
        with self._lock:
            self._holders.discard(holder)
            while self._originals and not self._holders:
                setattr(*self._originals.pop())
