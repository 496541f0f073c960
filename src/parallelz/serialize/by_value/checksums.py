"""Computes checksums of any objects, which are comparable in a process and its forks."""

from __future__ import annotations

import gc
import math
import pickle
import zlib
from collections.abc import Callable
from functools import partial
from types import ModuleType
from typing import Any, NamedTuple

from parallelz.serialize.by_value.contents import (
    CODE,
    Contents,
    is_code_by_value,
    is_plain_instance,
)
from parallelz.serialize.mutable_members import Members, members_in, objects_read_by
from parallelz.serialize.reducers.sentinels import SENTINELS
from parallelz.serialize.reducers.shared import Descriptor, is_handle, is_reseeded
from parallelz.serialize.reducers.table import reducers
from parallelz.system.signals.signal_errors import has_dumped, pass_on_signal_error

_PART_BYTES_MAX = 256
"""If the average part of a value is larger, it takes longer than its entry in pickle's memo."""


class Reading(NamedTuple):
    """The state of an object, and the members and the by-value code in it."""

    checksum: int
    members: Members
    code: list[object]


def read(value: object, contents_of: Callable[[object], Contents] = Contents) -> Reading:
    """Read any object. Code, and whatever cannot be copied, counts by its identity."""
    contents = contents_of(value)
    checksum, pickler = checksum_of(contents)
    members = members_in(objects_read_by(pickler)) if contents.opaque else contents.members
    return Reading(checksum, members, pickler.code)


def checksum_of(contents: Contents) -> tuple[int, _Pickler]:
    """Return the checksum of a value, and the pickler that has read it."""
    if contents.is_tree:
        # Without a memo, pickle is up to ten times as fast, unless long strings are repeated.
        pickler = _Pickler(checksum := _Checksum())
        pickler.dump([*contents.code, *sorted(contents.classes, key=id)])
        pickler.fast, checksum.bytes_left = True, (contents.part_count + 1) * _PART_BYTES_MAX
        if has_dumped(pickler, contents.value):
            return checksum.value, pickler
    pickler = _Pickler(checksum := _Checksum())
    is_read = has_dumped(pickler, contents.value)  # not after a RecursionError, for example
    return checksum.value if is_read else 0, pickler


class _Checksum:
    """A file that only computes a checksum. Buffers do not count for `bytes_left`."""

    value = 0
    bytes_left = math.inf

    def write(self, data: bytes) -> None:
        self.bytes_left -= len(data)
        if self.bytes_left < 0:
            raise OverflowError
        self.value = zlib.crc32(data, self.value)

    def add_buffer(self, buffer: pickle.PickleBuffer) -> None:
        self.value = zlib.crc32(buffer.raw(), self.value)


class _Pickler(pickle.Pickler):
    """Pickles any object for its checksum, and lists the by-value `code` in it."""

    def __init__(self, checksum: _Checksum) -> None:
        super().__init__(checksum, 5, buffer_callback=checksum.add_buffer)
        self.code: list[object] = []
        self._table = reducers(is_bare=True)
        self._are_plain: dict[type, bool] = {}

    def reducer_override(self, obj: object) -> Any:  # noqa: ANN401 - a reduce value
        kind, table = type(obj), self._table
        if kind not in self._are_plain:
            self._are_plain[kind] = is_plain_instance(obj)
        if self._are_plain[kind] or obj is id:
            return NotImplemented
        if kind is partial:
            vars(obj)  # creates its dictionary, as any look at it would
        if kind is Descriptor:
            return (id, (obj.fd,))  # type: ignore[attr-defined]
        is_code = issubclass(kind, (*CODE, ModuleType))
        if not (is_code or kind in SENTINELS or is_handle(obj) or is_reseeded(obj)):
            try:
                reduced = table[kind](obj) if kind in table else obj.__reduce_ex__(5)
                if type(reduced) is tuple:
                    # pickle would insist that a function called `__newobj__` gets the class.
                    return (id, ((reduced[0], reduced[1]),), *reduced[2:5])
            except Exception as error:  # noqa: BLE001 - the user's __reduce__ may raise anything
                pass_on_signal_error(error)
                self.code += filter(is_code_by_value, gc.get_referents(obj))  # as in a property
        self.code += filter(is_code_by_value, [obj])
        return (id, (id(obj),))
