"""Pickles the items of a slice, each for itself, at about the speed of one pickle for all.

`payload.dump` spends microseconds on finding out how to pickle an object, and pickle on looking
up its classes. The items of a map are alike, so both happen once here:

* The classes and functions of earlier items become a *prefix*, which puts them into pickle's
  memo. Later items begin with a copy of it, and refer to the memo.
* Small items use protocol 3, which numbers the entries of the memo explicitly. So `load_items`
  can join many of them behind one prefix, and they still share nothing but code.

Whatever is large or contains code that cannot be imported is left to `payload.dump`.
"""

from __future__ import annotations

import io
import mmap
import pickle
from collections.abc import Callable, Sequence, Set
from operator import itemgetter
from types import FunctionType
from typing import Any, NoReturn, cast

from parallelz.protocol.buffers import INLINE_BYTES_MAX
from parallelz.protocol.slices import ITEM_BYTES_MAX
from parallelz.serialize import payload
from parallelz.serialize.by_value.class_cache import Classes, head_of
from parallelz.serialize.by_value.pickler import is_importable
from parallelz.serialize.memo_prefix import prefix_in, prefix_of
from parallelz.serialize.payload import NUMPY_MARK, PLAIN_PROTOCOL, SIMPLE_TYPES
from parallelz.serialize.reducers.arrays import (
    array_type,
    reduce_bare_array,
    reduce_inner_array,
    reducers_of_scalars,
    with_fixed_arrays,
)
from parallelz.serialize.reducers.memmap import reducers_of_mapped_files
from parallelz.serialize.reducers.table import reducers
from parallelz.system.signal_errors import pass_on_signal_error

NUMBER_TYPES = frozenset([type(None), bool, int, float])
_CODE_COUNT_MAX = 64  # in a prefix
_JOINED_BYTES_MAX = 2048  # copying a larger item takes longer than loading it alone
_PLAIN_START = bytes([0x80, PLAIN_PROTOCOL])


class ItemPickler:
    """Pickles one item after another. Classes are taken as they are at their first use.

    Parameters
    ----------
    has_head
        Whether the items are results, which bring their classes. Otherwise they are calls
        without keywords, and the function must bring the classes.
    watched
        Ids of objects; see `has_watched`.

    Attributes
    ----------
    classes
        The classes of the program that the items refer to.
    head
        What to put in front of each item that is no frame, so that it brings these classes.
    has_watched
        Whether any item has contained a watched object.
    """

    def __init__(self, *, has_head: bool = False, watched: Set[int] = frozenset()) -> None:
        self._has_head = has_head
        self._watched = watched
        self.has_watched = False
        # A file that refuses to grow, so that a large item is not copied in vain.
        self._file = mmap.mmap(-1, ITEM_BYTES_MAX, mmap.MAP_PRIVATE)
        self._buffers: list[pickle.PickleBuffer] = []
        self.reset()

    def reset(self) -> None:
        """Forget all decisions, because classes and modules may have changed."""
        self._rules = _Rules(are_calls=not self._has_head)
        self.classes = self._rules.classes
        self.head = self._prefix = b""
        self._code_count = 0  # in `_rules`, when the prefix was made
        self._head_count = 0  # of `classes`, when the head was made
        self._memo: dict[int, tuple[int, object]] = {}
        self._pickler = self._rules.pickler(self._file, PLAIN_PROTOCOL)
        self._is_for_small = True

    def dump(self, item: object) -> bytes | memoryview | None:
        """Return an item of a slice: a view if it must be a frame, None if it cannot be."""
        rules, file, pickler = self._rules, self._file, self._pickler
        rules.item = item
        try:
            if rules.has_objects:
                if len(rules.code) != self._code_count:
                    self._make_prefix()
                pickler.memo = self._memo
            else:
                pickler.clear_memo()
            file.seek(0)
            pickler.dump(item)
        except Exception as error:  # noqa: BLE001 - the user's own __reduce__ may raise anything
            pass_on_signal_error(error)
            self._buffers.clear()
            return self._dump_as_large(item) if self._is_for_small else None
        if self._watched and not self._watched.isdisjoint(pickler.memo.copy()):
            self.has_watched = True
        stream = file[: file.tell()]
        if len(stream) > _JOINED_BYTES_MAX:
            pickler.memo = {}  # clearing takes as long as for the largest memo so far
        elif not rules.has_objects:
            return stream
        return self._with_objects(self._prefix + stream)

    def release(self) -> None:
        """Stop referring to the last item, which may be large."""
        self._pickler.clear_memo()
        self._rules.item = None

    def _dump_as_large(self, item: object) -> bytes | memoryview | None:
        """Use protocol 5 from now on, because only that has buffers."""
        self._is_for_small = False
        self._pickler = self._rules.pickler(self._file, 5, self._buffers.append)
        self._rules.has_objects = True
        return self.dump(item)

    def _with_objects(self, stream: bytes) -> bytes | memoryview | None:
        buffers = self._buffers[:]
        self._buffers.clear()
        for mark in self._rules.marks:
            if stream.find(mark) >= 0:
                return None
        if self._has_head and self._head_count != len(self.classes):
            self._head_count, self.head = len(self.classes), head_of(self.classes)
        if not buffers:
            if self._rules.has_objects and stream.startswith(_PLAIN_START):
                stream = b"\x80\x05" + stream
            if len(stream) < INLINE_BYTES_MAX:
                return stream
            stream = self.head + stream
            return memoryview(stream) if len(stream) <= ITEM_BYTES_MAX else None
        block = payload.block_of(self.head + stream, buffers, ITEM_BYTES_MAX)
        return None if block is None else memoryview(block)

    def _make_prefix(self) -> None:
        code = [each for each, _ in self._rules.code.values()][:_CODE_COUNT_MAX]
        self._prefix = prefix_of(map(self._rules.without_memo, code))
        self._memo = {id(each): (number, each) for number, each in enumerate(code)}
        self._watched = self._watched - self._memo.keys()
        self._code_count = len(self._rules.code)


class _Rules:
    """Refers to the classes of the program by their digests, and refuses its other code."""

    def __init__(self, *, are_calls: bool) -> None:
        self.item: Any = None  # which is being pickled
        self._are_calls = are_calls
        self._protocol = PLAIN_PROTOCOL
        self.has_objects = False  # whether any item had more than the built-in types
        self.classes: Classes = {}
        self.marks: Sequence[bytes] = ()  # of `payload`, once an object has told its own name
        # By id: each class and function, so that its id is not reused, and its reduction.
        self.code: dict[int, tuple[object, object]] = {}
        self._types: dict[type, Any] = {}  # how to reduce objects of each; None: as they say

    def pickler(
        self,
        file: io.BytesIO | mmap.mmap,
        protocol: int,
        on_buffer: Callable[..., None] | None = None,
    ) -> pickle.Pickler:
        """Return a pickler that follows these rules."""
        self._protocol = max(self._protocol, protocol)
        pickler = _Pickler(file, protocol, buffer_callback=on_buffer)
        pickler.reducer_override = self._reduce  # type: ignore[method-assign]
        return pickler

    def without_memo(self, code: object) -> bytes:
        """Pickle a class or function for a prefix."""
        file = io.BytesIO()
        pickler = self.pickler(file, PLAIN_PROTOCOL)
        pickler.fast = True
        pickler.dump(code)
        return file.getvalue()

    def _reduce(self, obj: object) -> Any:  # noqa: ANN401 - as pickle wants it
        try:
            reduce = self._types[type(obj)]
        except KeyError:
            self.has_objects = True
            reduce = self._types[type(obj)] = _reducer_for(type(obj))
        if reduce is _CODE:
            if id(obj) not in self.code:
                self.code[id(obj)] = (obj, self._reduce_code(obj))
            return self.code[id(obj)][1]
        if reduce is reduce_inner_array and self._has_only_bare_arrays():
            return reduce_bare_array(obj)
        reduced = obj.__reduce_ex__(self._protocol) if reduce is None else reduce(obj)
        if type(reduced) is str:
            self.marks = payload.marks_of_program()
        return reduced

    def _has_only_bare_arrays(self) -> bool:
        """Return whether the item is a bare array, or a call with only these and numbers."""
        array: Any = array_type()
        for each in self.item[1] if self._are_calls else (self.item,):
            kind = type(each)
            if kind not in SIMPLE_TYPES and (kind is not array or each.dtype.hasobject):
                return False
        return True

    def _reduce_code(self, code: Any) -> object:  # noqa: ANN401 - a class or function
        if is_importable(code):
            return NotImplemented
        found = payload.reduce_class(code, self.classes) if isinstance(code, type) else None
        return found or _refuse(code)


class _Pickler(pickle.Pickler):
    """A pickler that can be given attributes."""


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


# -- loading ------------------------------------------------------------------------------


def are_plain(items: Sequence[bytes]) -> bool:
    """Return whether all items are marked as having only built-in types."""
    return _all_begin_with(_PLAIN_START, items)


def load_items(items: Sequence[bytes]) -> list[Any]:
    """Unpickle items that are no frames, as `payload.load` would do one by one."""
    last = items[-1]
    prefix = prefix_in(last)
    start = prefix + _PLAIN_START
    if len(last) > _JOINED_BYTES_MAX or not last.startswith(start):
        return [*map(payload.load, items)]
    # The first ones were pickled before the prefix was complete.
    first = next(place for place, item in enumerate(items) if item.startswith(start))
    alike = items[first:]
    if not _all_begin_with(start, alike):
        return [*map(payload.load, items)]
    bodies = map(itemgetter(slice(len(start), -len(pickle.STOP))), alike)
    stream = b"".join([start, pickle.MARK, *bodies, pickle.LIST, pickle.STOP])
    values = cast("list[Any]", pickle.loads(stream))
    if prefix and stream.find(NUMPY_MARK) >= 0:
        values = [*map(with_fixed_arrays, values)]
    return [*map(payload.load, items[:first]), *values] if first else values


def _all_begin_with(start: bytes, items: Sequence[bytes]) -> bool:
    return min(items).startswith(start) and max(items).startswith(start)
