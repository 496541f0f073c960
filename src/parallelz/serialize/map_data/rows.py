"""Turns the numbers and placeholders in a call into the arguments of its task, on an engine."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property, partial
from typing import Any, NamedTuple

from parallelz.serialize.map_data.copying import Copier, Row
from parallelz.serialize.map_data.records import Holder
from parallelz.serialize.map_data.shared_values import (
    SharedLoader,
    SharedValue,
    replaced,
    with_placeholders,
)
from parallelz.serialize.payload import CHUNK, SEEDED, Payload
from parallelz.system.memory.gc_pause import collect_before_load, collection_paused


class RowSource(NamedTuple):
    """Where the tasks of a map find their arguments. It travels with the function.

    Attributes
    ----------
    map_id
        With ``copy=False``, it makes engines load the function again for each map. Else "".
    columns
        The sequences, which forks have inherited. Then a call has the number of its row.
    is_carried
        The same, but the function is a `partial` whose first argument has the sequences.
    shared
        The pickles of the shared values. A client has `Frames` for large ones.
    shared_ids
        The ids of these values in `columns`.
    copies
        As in `MapMode`.
    depth
        How many records lie around the values with these ids; see `with_placeholders`.
    """

    map_id: str = ""
    columns: Sequence[Any] = ()
    is_carried: bool = False
    shared: tuple[bytes, Sequence[Any]] | None = None
    shared_ids: Sequence[int] = ()
    copies: bool | None = None
    depth: int = 0


class Rows:
    """The rows of one map; `shared` is the payload that `source` has."""

    def __init__(self, source: RowSource, shared: Payload | None) -> None:
        self.copies = source.copies
        self._source, self._shared, self._columns = source, shared, source.columns
        self._copier = Copier()
        self._placeholders = {key: SharedValue(n) for n, key in enumerate(source.shared_ids)}

    @cached_property
    def _loader(self) -> SharedLoader:
        assert self._shared is not None
        return SharedLoader(self._shared)

    def take_from(self, function: Any) -> None:  # noqa: ANN401 - any callable
        """Take the sequences from the function that was just loaded, if it carries them."""
        if self._source.is_carried:
            self._columns = function.args[0]

    def forget(self) -> None:
        """Free the copies that were kept."""
        self._columns = self._source.columns
        vars(self).pop("_loader", None)

    def arguments(self, kind: int, args: tuple[Any, ...]) -> Row:
        """Return the arguments for a call. The items of a chunk share one copy."""
        if kind & SEEDED:
            return *self.arguments(kind & ~SEEDED, args[:-2]), *args[-2:]
        if kind == CHUNK:
            return (*zip(*self._rows([*zip(*args, strict=True)]), strict=True),)
        return self._rows([args])[0]

    def _rows(self, rows: list[Any]) -> list[Row]:
        if self._columns:
            rows = [(*[each[number] for each in self._columns],) for (number,) in rows]
            if not self.copies:
                return rows
            if self._shared is None:
                return self._copier.copy(rows)
        if self.copies and self._shared is not None:
            collect_before_load(self._loader.object_bytes)
        with collection_paused():
            if self._placeholders:
                rows = with_placeholders(rows, self._placeholders, {}, self._source.depth)
            if self._columns:
                rows = self._copier.copy(rows)
            return self._with_shared(rows) if self._shared else rows

    def _with_shared(self, rows: list[Row]) -> list[Row]:
        load = self._loader.copy if self.copies else self._loader.original
        value_of = partial(_value_of, load, {}, {})
        records: dict[int, object] = {}
        return [replaced(row, value_of, records) for row in rows]


def _value_of(
    load: Callable[[int], object],
    loaded: dict[int, object],
    rebuilt: dict[int, object],
    value: object,
) -> object:
    """Return what a placeholder or holder stands for, and any other value as it is."""
    if type(value) is SharedValue:
        if value.number not in loaded:
            loaded[value.number] = load(value.number)
        return loaded[value.number]
    if type(value) is Holder:
        if id(value) not in rebuilt:
            fields = [_value_of(load, loaded, rebuilt, each) for each in value.fields]
            rebuilt[id(value)] = value.rebuilt(fields)
        return rebuilt[id(value)]
    return value
