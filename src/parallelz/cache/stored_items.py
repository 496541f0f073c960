"""Stores what people need to read results later: the items, the seed and the versions."""

from __future__ import annotations

import datetime
import pickle
from collections.abc import Sequence
from pathlib import PurePath
from typing import Any

from parallelz.cache.storage import CELLS, Shelf
from parallelz.cache.versions import Version
from parallelz.ids import digest_of
from parallelz.serialize.fingerprints.calls import CallKeys
from parallelz.serialize.functions.keywords import Cells
from parallelz.serialize.payload import SEEDED, Call

TEXT_MAX = 200
_KEPT = frozenset([int, float, bool, type(None), datetime.date, datetime.datetime])


class Items:
    """Stores the items of a map, or the cells of a sweep, one record for each group of keys."""

    def __init__(self, cells: Cells | None, shelf: Shelf, name: str, keys: CallKeys) -> None:
        self._grid, self._shelf, self._count = cells, shelf, 0
        self._version = Version(name, keys.digest, keys.parts, keys.defaults)

    def note(self, calls: Sequence[Call], keys: Sequence[tuple[bytes, object]]) -> None:
        first, self._count = self._count, self._count + len(keys)
        joined = b"".join([key for key, _ in keys])
        key = digest_of([joined])[: -len(CELLS)] + CELLS
        if not self._shelf.bytes_max or self._shelf.has(key):
            return
        if self._grid:
            grid, defaults = self._grid
            columns = grid.columns(first, self._count, defaults)
        else:
            rows = [args[:-2] if kind & SEEDED else args for kind, args, _ in calls]
            items = [row[0] if len(row) == 1 else row for row in rows]
            is_plain = _KEPT.issuperset(map(type, items))
            columns, defaults = {"item": items if is_plain else [*map(_shown, items)]}, {}
        self._shelf.add_later(key, pickle.dumps((joined, columns, defaults), 5), self._version)


def _shown(value: Any, depth: int = 1) -> object:  # noqa: ANN401 - any object
    kind = type(value)
    if kind is tuple and depth and len(value) <= TEXT_MAX:
        return tuple(_shown(each, 0) for each in value)
    if kind.__module__ == "numpy" and getattr(value, "ndim", None) == 0:
        return _shown(value.item(), 0) if value.dtype.kind in "biufU" else None
    if issubclass(kind, PurePath):
        return value.as_posix()
    return value if kind in _KEPT or (kind is str and len(value) <= TEXT_MAX) else None
