"""Builds the table of `Cache.rows` from the records of one version, without its code."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from parallelz.cache.log_files import AUXILIARY, Stored
from parallelz.cache.shelf import CELLS, NOTES, Shelf, auxiliary_key
from parallelz.cache.stored_items import ItemRecord, hashable, item_records
from parallelz.errors import SerializationError
from parallelz.grids.columns import ABSENT, Axis, Columns
from parallelz.grids.rows import Row, Table
from parallelz.grids.values import shown_as, without_numpy
from parallelz.safe_strings import counted, text_of
from parallelz.serialize.payload import SIMPLE_TYPES, pickle_in
from parallelz.serialize.stored.data_only import DataReader
from parallelz.serialize.writable_arrays import with_writable_arrays
from parallelz.system.memory.gc_pause import collection_paused
from parallelz.system.output.warn_user import warn_user
from parallelz.system.signals.signal_errors import pass_on_signal_error
from parallelz.warning_categories import CorrectnessWarning

Records = dict[bytes, Stored | None]
"""The latest record of each key, the oldest first; None if it is damaged."""


def rows_of(shelf: Shelf, labels: Iterable[str], classes: Mapping[str, Any]) -> list[Row]:
    """Return the rows of a version, given the labels of its parts and its described classes."""
    with collection_paused():
        records, items = _read(shelf)
        keys = [key for key in records if not key.endswith(AUXILIARY)]
        cells = _Cells(items, records)
        del items
        unknown = [key for key in keys if key not in cells.places]
        latest = cells.latest_among(keys)
        grid = cells.grid_of(latest, len(unknown))
        reader = DataReader(dict.fromkeys(labels), classes)
        with reader.reading():
            results = [_result(reader, records, key) for key in (*latest, *unknown)]
        is_failure = _is_unreadable if UnreadableResult in map(type, results) else None
        table = _StoredTable(grid, range(grid.count), results, {}, is_failure=is_failure)
        rows = table.rows()
    if replaced_count := len(keys) - len(rows):
        warn_user(
            f"the rows leave out {counted(replaced_count, 'result')}, because the same cells"
            " were computed again later, as with another value behind a label",
            CorrectnessWarning,
        )
    if unknown:
        warn_user(
            f"the cache has no items for {len(unknown):,} of {counted(len(rows), 'result')}, so"
            " their rows come last, in no particular order. To add the items, run that map or"
            " sweep with compute=False. A map on threads never stores its items",
            CorrectnessWarning,
        )
    for text, category in table.doubts:
        warn_user(text, category)
    return rows


def _read(shelf: Shelf) -> tuple[Records, list[ItemRecord]]:
    records: Records = {}
    items = []
    for key, stored in shelf.records():
        if not key.endswith(CELLS):
            records.pop(key, None)
            records[key] = stored
        elif stored is not None:
            items.append(stored[0])
    return records, item_records(items)


class _Cells:
    """The stored items, as columns.

    Attributes
    ----------
    places
        Where the columns have the latest item of each key that has a result. The keys are in
        the order in which their items were first stored.
    """

    def __init__(self, items: Sequence[ItemRecord], records: Records) -> None:
        self.places: dict[bytes, int] = {}
        self._is_sweep = any(each.defaults is not None for each in items)
        defaults = {k: value for each in items for k, value in (each.defaults or {}).items()}
        used = []
        count = 0
        for record in items:
            keys = record.keys()
            if found := {key: k for k, key in enumerate(keys, count) if key in records}:
                self.places |= found
                used.append((record.columns, len(keys)))
                count += len(keys)
        self._columns: dict[str, list[object]] = {k: [] for each, _ in used for k in each}
        for name, column in self._columns.items():
            for columns, length in used:
                column += columns.get(name) or [defaults.get(name, ...)] * length

    def latest_among(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return one key for each cell, given all keys, the oldest first.

        A map may have an item twice, so all its keys count.
        """
        if not self._is_sweep:
            return [*self.places]
        cells = [*zip(*map(hashable, self._columns.values()), strict=True)]
        places = self.places
        latest = dict.fromkeys(map(cells.__getitem__, places.values()), b"")
        latest.update((cells[places[key]], key) for key in keys if key in places)
        return [*latest.values()]

    def grid_of(self, keys: Sequence[bytes], unknown_count: int) -> Columns:
        """Return the cells of these keys, followed by some without any values."""
        axes, places = {}, [*map(self.places.__getitem__, keys)]
        for name, column in self._columns.items():
            values = map(column.__getitem__, places)  # with bytes in the place of a secret
            shown = [None if each is ... or type(each) is bytes else each for each in values]
            shown += [None] * unknown_count
            axes[name] = Axis(shown, shown, [])
        return Columns(axes, [(*axes,)], len(keys) + unknown_count)


class _StoredTable(Table):
    def _repeats_axis(self, name: str, values: list[object]) -> bool:
        """The function has got paths and the like, of which only the shown form is stored."""
        with contextlib.suppress(TypeError, ValueError):
            values = [k if k is ABSENT else shown_as(without_numpy(k)) for k in values]
        return super()._repeats_axis(name, values)


class UnreadableResult(SerializationError):
    """Takes the place of a result that does not load."""


def _is_unreadable(error: BaseException) -> bool:
    return isinstance(error, UnreadableResult)


def _result(reader: DataReader, records: Records, key: bytes) -> object:
    stored = records.pop(key)
    if stored is not None and stored[0].startswith(NOTES):
        stored = records.pop(auxiliary_key(key, stored[0]), None)
    if stored is None:
        return UnreadableResult("its record is damaged")
    try:
        pickled, buffers = pickle_in(*stored)
        value = reader.loads(pickled, buffers=buffers)
    except Exception as error:  # noqa: BLE001 - unpickling runs the code of libraries
        pass_on_signal_error(error)
        is_ours = isinstance(error, SerializationError)
        return UnreadableResult(f"{type(error).__name__}: " * (not is_ours) + text_of(error))
    return value if type(value) in SIMPLE_TYPES else with_writable_arrays(value)
