"""Pickles the items of a slice, each for itself, at about the speed of one pickle for all.

`payload.dump` spends microseconds on finding out how to pickle an object. The items of a map
are alike, so this pickler decides once about each class and function. It leaves to `dump`
whatever is large or contains code.
"""

from __future__ import annotations

import mmap
import pickle
from types import FunctionType
from typing import Any, NoReturn

from parallelz.protocol import payload
from parallelz.protocol.arrays import (
    array_type,
    reduce_bare_array,
    reduce_inner_array,
    reducers_of_scalars,
)
from parallelz.protocol.mapped_files import reducers_of_mapped_files
from parallelz.protocol.pickled_classes import Classes, head_of
from parallelz.protocol.pickling import is_importable
from parallelz.protocol.reducers import reducers
from parallelz.protocol.shared import INLINE_BYTES_MAX
from parallelz.protocol.slices import ITEM_BYTES_MAX
from parallelz.signal_errors import pass_on_signal_error

NUMBER_TYPES = frozenset([type(None), bool, int, float])
_LONG_BYTES = 4096  # after such an item, a new memo is cheaper than clearing the old one


class ItemPickler:
    """Pickles one item after another. Classes are taken as they are at their first use.

    Parameters
    ----------
    has_head
        Whether the items bring their classes. Otherwise the function must bring them.

    Attributes
    ----------
    classes
        The classes of the program that the items refer to.
    head
        What to put in front of each item that is no frame, so that it brings these classes.
    """

    def __init__(self, *, has_head: bool = False) -> None:
        self._has_head = has_head
        # A file that refuses to grow, so that a large item is not copied in vain.
        self._file = mmap.mmap(-1, ITEM_BYTES_MAX, mmap.MAP_PRIVATE)
        self._buffers: list[pickle.PickleBuffer] = []
        self.reset()

    def reset(self) -> None:
        """Forget all decisions, because classes and modules may have changed."""
        self.classes: Classes = {}
        self.head = b""
        self._head_count = 0  # of classes
        self._pickler = _Pickler(self._file, self._buffers, self.classes)

    def dump(self, item: object, is_bare: bool = False) -> bytes | memoryview | None:  # noqa: FBT001, FBT002 - keywords take time
        """Return an item of a slice, a view if it must be a frame, or None if it needs `dump`.

        Parameters
        ----------
        is_bare
            Whether all arrays in the item are bare (see `arrays`) and contain no objects.
        """
        pickler, file = self._pickler, self._file
        pickler.is_bare = is_bare
        pickler.has_objects = False
        size = _LONG_BYTES
        try:
            pickler.dump(item)
            size = file.tell()
            if not (pickler.has_objects or self._buffers):
                file[1] = payload.PLAIN_PROTOCOL
                return file[:size] if size < INLINE_BYTES_MAX else memoryview(file[:size])
            return self._with_objects(file[:size])
        except Exception as error:  # noqa: BLE001 - the user's own __reduce__ may raise anything
            pass_on_signal_error(error)
            self._buffers.clear()
            return None
        finally:
            if size < _LONG_BYTES:
                pickler.clear_memo()
            else:
                pickler.memo = {}
            file.seek(0)

    def _with_objects(self, stream: bytes) -> bytes | memoryview | None:
        if payload.names_program(stream):
            raise pickle.PicklingError
        if self._has_head and self._head_count != len(self.classes):
            self._head_count, self.head = len(self.classes), head_of(self.classes)
        if len(stream) < INLINE_BYTES_MAX and not self._buffers:
            return stream
        block = payload.block_of(self.head + stream, self._buffers, ITEM_BYTES_MAX)
        self._buffers.clear()
        return None if block is None else memoryview(block)


class _Pickler(pickle.Pickler):
    """Refers to the classes of the program by their digests, and refuses other code."""

    is_bare = False
    has_objects = False  # whether the item has more than the built-in types

    def __init__(
        self, file: mmap.mmap, buffers: list[pickle.PickleBuffer], classes: Classes
    ) -> None:
        super().__init__(file, 5, buffer_callback=buffers.append)
        self._classes = classes
        # By id: each class and function, so that its id is not reused, and its reduction.
        self._code: dict[int, tuple[object, object]] = {}
        self._types: dict[type, Any] = {}  # how to reduce objects of each; None: as they say

    def reducer_override(self, obj: object) -> Any:  # noqa: ANN401 - as pickle wants it
        self.has_objects = True
        try:
            reduce = self._types[type(obj)]
        except KeyError:
            reduce = self._types[type(obj)] = _reducer_for(type(obj))
        if reduce is None:
            return NotImplemented
        if reduce is _CODE:
            known = self._code.get(id(obj))
            if known is None:
                known = self._code[id(obj)] = (obj, self._reduce_code(obj))
            return known[1]
        if reduce is reduce_inner_array and self.is_bare:
            return reduce_bare_array(obj)
        return reduce(obj)

    def _reduce_code(self, code: Any) -> object:  # noqa: ANN401 - a class or function
        if is_importable(code):
            return NotImplemented
        found = payload.reduce_class(code, self._classes) if isinstance(code, type) else None
        return found or _refuse(code)


_CODE = object()


def _reducer_for(kind: type) -> object:
    """Return the reducer for objects of a type, `_CODE`, or None if they have their own."""
    if kind is FunctionType or issubclass(kind, type):
        return _CODE
    if kind in reducers_of_mapped_files():  # whether they are copied depends on the caller
        return _refuse
    return reducers(is_bare=False).get(kind) or reducers_of_scalars().get(kind)


def _refuse(obj: object) -> NoReturn:
    raise pickle.PicklingError


def is_bare(value: Any) -> bool:  # noqa: ANN401 - any object
    """Return whether a value is an array that `ItemPickler.dump` may treat as bare."""
    is_array = type(value) is array_type()
    return is_array and not value.dtype.hasobject
