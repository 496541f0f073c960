"""Finds the objects that many rows of a map share, and pickles each of them once."""

from __future__ import annotations

import operator
import pickle
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import chain
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

from parallelz.protocol.buffers import Buffer, for_many_readers, own_views_of, view_of
from parallelz.serialize import payload
from parallelz.serialize.by_value.class_cache import Classes
from parallelz.serialize.by_value.pickler import VALUE_BYTES_MAX
from parallelz.serialize.item_pickler import SMALL_BYTES_MAX
from parallelz.serialize.map_data.copying import Row, is_plain, plain_copy
from parallelz.serialize.mutable_members import (
    Members,
    by_id,
    is_mutable,
    members_in,
    of_classes,
)
from parallelz.serialize.payload import PLAIN, Payload

COUNT_MIN = 3
"""How often a shared value occurs. In ``zip(frames, frames[1:])``, everything occurs twice."""

LENGTH_MAX = 64
"""A longer container is data, and not a record whose fields other rows may share."""


@dataclass
class SharedValue:
    """Stands in a row for the shared value with this number."""

    number: int


def objects_in(columns: Iterable[Any]) -> list[object]:
    """Return the items of a map, except those that a range or array creates when it is read."""
    lists = (
        each
        for each in columns
        if type(each) in (list, tuple)
        or (getattr(each, "ndim", 0) == 1 and each.dtype == object)
    )
    return [*chain.from_iterable(lists)]


def fields_of(value: Any) -> Iterable[object]:  # noqa: ANN401 - any object
    """Return what a short tuple, list or dictionary holds; nothing for any other object."""
    if not _is_record(type(value)) or len(value) > LENGTH_MAX:
        return ()
    fields: Iterable[object] = value.values() if type(value) is dict else value
    return fields


def _is_record(kind: type) -> bool:
    is_named = kind.__base__ is tuple and hasattr(kind, "_fields") and not kind.__dictoffset__
    return is_named or kind in (tuple, list, dict)


def repeated_in(columns: Iterable[object], count_min: int) -> Members:
    """Return the arguments, and the fields of other arguments, that occur at least so often."""
    arguments = objects_in(columns)
    found = _repeated(arguments, count_min)
    records = (each for each in of_classes(arguments, _is_record) if id(each) not in found)
    return found | _repeated([*chain.from_iterable(map(fields_of, records))], count_min)


def _repeated(values: list[object], count_min: int) -> Members:
    texts: list[Any] = of_classes(values, lambda kind: kind in (str, bytes))
    data = of_classes(
        values, lambda kind: is_mutable(kind) or issubclass(kind, tuple | frozenset)
    )
    data += (each for each in texts if len(each) > SMALL_BYTES_MAX)
    counts = Counter(map(id, data))
    return by_id([each for each in data if counts[id(each)] >= count_min])


def replaced(row: Row, replace: Callable[[object], object], records: dict[int, object]) -> Row:
    """Return a row with ``replace(value)`` for its arguments, or else for their fields.

    `records` gets the new records by the ids of the old ones, so that each is rebuilt once.
    """

    def argument(value: Any) -> object:  # noqa: ANN401 - any object
        if (whole := replace(value)) is not value or not (old := fields_of(value)):
            return whole
        if all(map(operator.is_, old, new := [*map(replace, old)])):
            return value
        made: object = new
        if type(value) is dict:
            made = dict(zip(value, new, strict=True))
        elif type(value) is not list:
            made = tuple.__new__(cast("type[Row]", type(value)), new)
        return records.setdefault(id(value), made)

    return (*map(argument, row),)


def with_placeholders(
    rows: Iterable[Row], placeholders: Mapping[int, SharedValue], records: dict[int, object]
) -> list[Row]:
    """Return rows in which the objects with these ids are replaced; see `replaced`."""
    return [replaced(row, lambda k: placeholders.get(id(k), k), records) for row in rows]


class _Entry(NamedTuple):
    """The pickle of a shared value, and the place of its buffers among all."""

    data: bytes
    buffers: slice
    is_small_and_plain: bool


class SharedPickles:
    """Collects the pickles of the shared values, on the client.

    Attributes
    ----------
    placeholders
        By the ids of the values.
    members, sizes
        Those of each value.
    classes
        The classes of the program that the pickles need.
    """

    def __init__(self) -> None:
        self.values: list[object] = []
        self.placeholders: dict[int, SharedValue] = {}
        self.members: list[Members] = []
        self.sizes: list[int] = []
        self.classes: Classes = {}
        self.nbytes = 0
        self._index: list[_Entry] = []
        self._buffers: list[Buffer] = []

    def add(self, value: object, bytes_min: int) -> None:
        """Pickle a value, and keep the pickle if it has at least this size."""
        memo: list[object] = []
        box = SimpleNamespace(value=value)  # inside an object, arrays arrive writable
        pickled = payload.dump((PLAIN, (box,), {}), classes=self.classes, memo=memo)
        if pickled.nbytes >= bytes_min:
            self.placeholders[id(value)] = SharedValue(len(self.values))
            self.values.append(value)
            self.members.append(members_in(memo))
            self.sizes.append(pickled.nbytes)
            place = slice(len(self._buffers), len(self._buffers) + len(pickled.buffers))
            is_small = pickled.nbytes <= VALUE_BYTES_MAX
            self._index.append(_Entry(pickled.data, place, is_small and is_plain(value)))
            self._buffers += pickled.buffers
            self.nbytes += pickled.nbytes

    def joined(self) -> Payload:
        """Return all pickles as one payload, for `SharedLoader`."""
        return Payload(b"", [pickle.dumps(self._index, 5), *self._buffers])


class SharedLoader:
    """Makes copies of the shared values, on an engine."""

    def __init__(self, joined: Payload) -> None:
        self._index: list[_Entry] = pickle.loads(view_of(joined.buffers[0]))
        self._buffers = for_many_readers(joined.buffers[1:])
        self._originals: dict[int, object] = {}

    @cached_property
    def _views(self) -> list[memoryview]:
        return own_views_of(self._buffers, are_ours=False)

    def original(self, number: int) -> object:
        """Return the same copy each time. Its arrays need memory only where written."""
        if number not in self._originals:
            data, buffers, _ = self._index[number]
            call: Any = payload.load(data, self._views[buffers], are_ours=True)
            self._originals[number] = call[1][0].value
        return self._originals[number]

    def copy(self, number: int) -> object:
        """Return a new copy. Large arrays are copied only where they are written."""
        data, buffers, is_small_and_plain = self._index[number]
        if is_small_and_plain:
            return plain_copy(self.original(number))
        call: Any = payload.load(data, self._buffers[buffers])
        return call[1][0].value
