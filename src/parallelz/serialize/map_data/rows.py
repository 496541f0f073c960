"""Turns the numbers and placeholders in a call into the arguments of its task, on an engine."""

from __future__ import annotations

import io
import pickle
from collections.abc import Sequence
from functools import cached_property
from itertools import chain
from typing import Any, NamedTuple, cast

from parallelz.ids import Digest
from parallelz.serialize import payload
from parallelz.serialize.by_value.pickler import DataPickler, loaded_with
from parallelz.serialize.map_data.shared_values import (
    Row,
    SharedLoader,
    SharedValue,
    replaced,
    with_placeholders,
)
from parallelz.serialize.payload import CHUNK, PLAIN, SEEDED, SIMPLE_TYPES, Payload
from parallelz.serialize.reducers.arrays import array_type, is_private
from parallelz.serialize.reducers.dataframes import reducers_of_dataframes
from parallelz.serialize.reducers.shared import is_handle, shared_owner
from parallelz.serialize.reducers.table import imported_class, serializers
from parallelz.serialize.writable_arrays import writable_arguments
from parallelz.system.memory.gc_pause import collection_paused
from parallelz.system.signals.signal_errors import has_dumped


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
        The part that has the shared values.
    shared_ids
        The ids of these values in `columns`.
    """

    map_id: str = ""
    columns: Sequence[Any] = ()
    is_carried: bool = False
    shared: Digest | None = None
    shared_ids: Sequence[int] = ()


class Rows:
    """The rows of one map; `shared` is the payload of the part that `source` names."""

    def __init__(self, source: RowSource, shared: Payload | None) -> None:
        self.copies = not source.map_id
        self._source, self._shared, self._columns = source, shared, source.columns
        self._placeholders = {key: SharedValue(n) for n, key in enumerate(source.shared_ids)}
        self._kept: dict[int, object] = {}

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
        self._columns, self._kept = self._source.columns, {}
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
        with collection_paused():
            if self._placeholders:
                rows = with_placeholders(rows, self._placeholders, {})
            if self._columns:
                rows = _copied(rows)
            return self._with_shared(rows) if self._shared else rows

    def _with_shared(self, rows: list[Row]) -> list[Row]:
        loaded = {} if self.copies else self._kept

        def value_of(value: object) -> object:
            if type(value) is not SharedValue:
                return value
            if value.number not in loaded:
                loaded[value.number] = self._loader.copy(value.number)
            return loaded[value.number]

        records: dict[int, object] = {}
        return [replaced(row, value_of, records) for row in rows]


def is_plain_array(value: Any) -> bool:  # noqa: ANN401 - any object
    """Return whether numpy's copy of a value is what unpickling would give."""
    is_array = type(value) is array_type() and type(value) not in serializers
    return is_array and not value.dtype.hasobject and is_private(value)


def _copied(rows: list[Row]) -> list[Row]:
    """Return inherited rows as they would be if the program had sent them."""
    objects: dict[int, Any] = {id(k): k for k in chain(*rows) if type(k) not in SIMPLE_TYPES}
    if all(map(is_plain_array, objects.values())):
        copies = {key: each.copy("A") for key, each in objects.items()}
        return [(*[copies.get(id(each), each) for each in row],) for row in rows]
    file, buffers = io.BytesIO(), list[pickle.PickleBuffer]()
    pickler = _WithinProcess(file, buffers)
    if not has_dumped(pickler, rows):  # `dump` tries dill, or says which part is at fault
        calls = (cast("Any", payload.load(*payload.dump((PLAIN, row, {})))) for row in rows)
        return [writable_arguments(call[1]) for call in calls]
    own = [memoryview(bytearray(each.raw())) for each in buffers]
    made: list[Row] = loaded_with(
        pickler.outside, lambda: pickle.loads(file.getvalue(), buffers=own)
    )
    return made


class _WithinProcess(DataPickler):
    """Also leaves out what a task must share with the program, such as locks and memory."""

    def __init__(self, file: io.BytesIO, buffers: list[pickle.PickleBuffer]) -> None:
        super().__init__(file, buffers.append, leaves_clients=False)
        self._reducers = reducers_of_dataframes() | self._reducers
        self._array, self._tensor = array_type(), imported_class("torch", "Tensor")

    def reducer_override(self, obj: Any) -> object:  # noqa: ANN401 - any object
        if (kind := type(obj)) in self._ordinary:
            return NotImplemented
        if kind is self._array:
            is_shared = shared_owner(obj) is not None
        else:
            is_shared = obj.is_shared() if kind is self._tensor else is_handle(obj)
        return self.put_outside(obj) if is_shared else super().reducer_override(obj)
