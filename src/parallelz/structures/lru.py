"""A dictionary of limited size."""

from __future__ import annotations

import contextlib
from collections import OrderedDict


class LRU[K, V](OrderedDict[K, V]):
    """A dictionary that keeps only the `count_max` entries that were `put` last.

    Reading does not change the order.
    """

    def __init__(self, count_max: int = 0) -> None:  # copies are created without arguments
        super().__init__()
        self._count_max = count_max

    def put(self, key: K, value: V) -> None:
        """Store a value as the newest entry, and evict the oldest if there are too many."""
        self[key] = value
        with contextlib.suppress(KeyError):  # another thread has removed it
            self.move_to_end(key)
        if len(self) > self._count_max:
            self.popitem(last=False)
