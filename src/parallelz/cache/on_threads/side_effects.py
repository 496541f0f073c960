"""Notices that cached tasks change the program's variables or their items.

On threads, such a change reaches the program, as in a loop. But a result from the cache does
not repeat it, so the next run would lack that data.
"""

from __future__ import annotations

import contextvars
import threading
import time
from collections.abc import Mapping
from typing import Any

from parallelz.errors import CannotCache
from parallelz.serialize.fingerprints.functions import DOCSTRINGS, SETTING_OF, Fingerprint
from parallelz.serialize.fingerprints.live import LiveObjects
from parallelz.serialize.fingerprints.values import PLAIN_TYPES, ValueHasher

TIME_SHARE = 0.02
"""The part of a map's time that may go into comparing its function."""

ITEMS = "their items"

# A library may change its settings for a moment, and a task's import adds docstrings.
_UNCOMPARED = (SETTING_OF, DOCSTRINGS)


class SideEffects:
    """Compares what the tasks of one map can reach with its state before the first task.

    Parameters
    ----------
    parts
        Those of the function's `Fingerprint` at the start.

    Attributes
    ----------
    changed
        The first thing that has changed, such as "the global variable 'rows'"; or "".
    """

    def __init__(self, f: object, parts: Mapping[str, bytes], live: LiveObjects) -> None:
        self._f, self._parts, self._live = f, parts, live
        self._context = contextvars.copy_context()
        self._shared: Mapping[int, object] = {}
        self._shared_digest: bytes | None = None
        self._lock = threading.Lock()
        self._due_s = 0.0
        self.changed = ""

    def share(self, values: Mapping[int, object]) -> None:
        """Compare these parts of many items, given by id, with the function instead."""
        self._shared_digest = self._digest_of(tuple(values.values()), {})
        self._shared = values

    def digest_of(self, row: tuple[object, ...]) -> bytes | None:
        """Return the digest of an item; None if it cannot change, or can no longer be read."""
        if PLAIN_TYPES.issuperset(map(type, row)):
            return None
        return self._digest_of(row, self._shared)

    def _digest_of(self, value: object, skipped: Mapping[int, object]) -> bytes | None:
        hasher = ValueHasher(_name_of, live=self._live)
        hasher.seen = {key: ("shared", each) for key, each in skipped.items()}
        try:
            return hasher.digest(value, "an argument")
        except RuntimeError, CannotCache:  # a task is changing its size, or has opened a file
            return None

    def compare_item(self, row: tuple[object, ...], before: bytes | None) -> None:
        if not self.changed and self.digest_of(row) != before:
            self.changed = ITEMS

    def compare_function(self, *, is_last: bool = False) -> None:
        """Compare the function if that is due; other threads then wait for the outcome."""
        with self._lock:
            began_s = time.monotonic()
            if not self.changed and (is_last or began_s >= self._due_s):
                self.changed = self._context.copy().run(self._first_change)
                self._due_s = began_s + (time.monotonic() - began_s) / TIME_SHARE

    def _first_change(self) -> str:
        try:
            now = Fingerprint(self._f, live=self._live.later()).parts
        except RuntimeError, CannotCache:
            return "a variable"
        for label, digest in self._parts.items():
            if now.get(label, digest) != digest and not label.startswith(_UNCOMPARED):
                return label
        shared = tuple(self._shared.values())
        return ITEMS if shared and self._digest_of(shared, {}) != self._shared_digest else ""


def _name_of(code: Any) -> str:  # noqa: ANN401 - a function, class or module
    return str(getattr(code, "__qualname__", "module"))
