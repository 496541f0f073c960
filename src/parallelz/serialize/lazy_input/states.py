"""Copies, compares and rebuilds the *state* of one object, without that of the objects in it.

The state of a container or an array is a shallow copy. That of any other object is what it
gives to pickle, so caches and other attributes that no task would get do not count.
"""

from __future__ import annotations

import copyreg
import datetime
import enum
import functools
import numbers
import operator
import pickle
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import PurePath
from types import CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any

import cloudpickle

from parallelz.protocol.buffers import INLINE_BYTES_MAX
from parallelz.serialize.by_value.walk import ATOMS
from parallelz.serialize.inspection import is_sent_by_value
from parallelz.serialize.payload import are_equal
from parallelz.serialize.reducers.arrays import Array, array_type, is_private
from parallelz.serialize.reducers.shared import home_of_handles, is_handle, reduce_shared_array
from parallelz.serialize.reducers.table import Reducer, reducers
from parallelz.system.python.named_classes import imported_class
from parallelz.system.signals.signal_errors import pass_on_signal_error

Value = Any
"""Any object of the user."""

State = Any
"""A container, an array, a memoryview or a `Reduction`. None: the object is taken as it is."""

_CONTAINERS = frozenset([list, dict, set, tuple, frozenset, bytearray])
_CONSTANTS = frozenset([*ATOMS, object, range, datetime.date, datetime.datetime])
_CONSTANT_BASES = (type, ModuleType, CodeType, enum.Enum, PurePath)
_NEW: object = vars(copyreg)["__newobj__"]


class Reduction(tuple[Any, ...]):
    """How pickle would rebuild one object: its ``__reduce__`` value as a flat tuple.

    The form is ``(make, attributes, items, pairs, set_attributes, *args)``. `make` is None for
    the usual ``__new__``.
    """

    __slots__ = ()


def has_state(kind: type) -> bool:
    """Return whether objects of a class have contents that an iterator could change.

    Constants, code, and the objects of parallelz, such as results and views, do not count.
    """
    return _has_state(kind)


@functools.lru_cache(maxsize=256)
def _has_state(kind: type) -> bool:
    package = str(kind.__module__).partition(".")[0]
    if package == "numpy":
        return not issubclass(kind, (numbers.Number, imported_class("numpy", "dtype") or ()))
    return not (
        kind in _CONSTANTS or issubclass(kind, _CONSTANT_BASES) or package == "parallelz"
    )


class StateReader:
    """Reads and compares the state of an object: its items, or what it would give to pickle."""

    def __init__(self) -> None:
        self._readers: dict[type, Callable[[Value], State]] = {}

    def state_of(self, obj: Value) -> State:
        """Return an object's contents: its items, or what it would give to pickle.

        None means that the object is not watched, for example because it cannot be pickled.

        A container or an array of numbers is returned itself, so use `copied` to keep its
        present state. Most other objects give a `Reduction`.
        """
        kind = type(obj)
        if kind in _CONTAINERS:
            return obj
        if (read := self._readers.get(kind)) is None:
            read = self._readers[kind] = _reader_for(kind)
        try:
            return read(obj)
        except Exception as error:  # noqa: BLE001 - pickling reports it, with the item's number
            pass_on_signal_error(error)
            return None

    def are_same(self, before: State, now: State) -> bool:
        """Return whether two states of one object, both from `state_of`, show no change.

        A container counts as the same if it holds the same objects, whatever has changed inside
        them.
        """
        if type(before) is not type(now):
            return False
        if type(now) is dict:  # the same as below, without building lists
            has_keys = len(before) == len(now) and all(map(operator.is_, before, now))
            return has_keys and all(map(operator.is_, before.values(), now.values()))
        old, new = parts_of(before), parts_of(now)
        if not (old or new):
            return _have_same_data(before, now)
        if len(old) == len(new) and all(map(operator.is_, old, new)):
            return True
        # A reducer may create new lists, arrays and numbers each time.
        try:
            return type(now) is Reduction and self._are_equal(before, now, {})
        except RecursionError:
            return False

    def _are_equal(self, one: State, other: State, seen: dict[tuple[int, int], object]) -> bool:
        """Return whether two states of an object have equal contents, at any depth.

        `seen` has the pairs that were already met, which ends cycles.
        """
        ones, others = parts_of(one), parts_of(other)
        if one is None or type(one) is not type(other) or len(ones) != len(others):
            return False
        for a, b in zip(ones, others, strict=True):
            if a is b or (id(a), id(b)) in seen:
                continue
            if type(a) is not type(b):
                return False
            if has_state(type(a)):
                seen[id(a), id(b)] = (a, b)  # so that the ids stay theirs
                if not self._are_equal(self.state_of(a), self.state_of(b), seen):
                    return False
            elif not _are_equal_constants(a, b):
                return False
        return bool(ones) or _have_same_data(one, other)


def is_array(state: State) -> bool:
    """Return whether a value is a plain ``numpy.ndarray``, and not of a subclass."""
    return type(state) is array_type()


def parts_of(state: State) -> Value:
    """Return the objects directly inside a container, or inside an object's reduce value.

    A dict gives its keys and then its values. Arrays and bytes give nothing.
    """
    kind = type(state)
    if kind is dict:
        return [*state, *state.values()]
    return state if kind is Reduction or (kind in _CONTAINERS and kind is not bytearray) else ()


def copied(state: State) -> State:
    """Return a shallow copy of an object's contents, to notice and undo later changes."""
    kind = type(state)
    if state is None or kind is Reduction or kind is tuple:
        return state
    if kind is memoryview:
        return memoryview(bytes(state) if state.readonly else bytearray(state))
    return state.copy() if kind in _CONTAINERS else state.copy("A")


def _are_equal_constants(one: Value, other: Value) -> bool:
    if isinstance(one, float | complex):
        return repr(one) == repr(other)  # also right for NaN and -0.0
    return bool(one == other)


def _have_same_data(one: State, other: State) -> bool:
    """Return whether two arrays, byte buffers or empty containers have equal contents."""
    if type(one) is memoryview:
        return bytes(one) == bytes(other)
    if not is_array(one):
        return bool(one == other)
    if one.shape != other.shape or one.dtype != other.dtype:
        return False
    if one.nbytes < INLINE_BYTES_MAX:
        return bool(one.tobytes() == other.tobytes())
    if one.__array_interface__ == other.__array_interface__:  # views of the same memory
        return True
    order = "F" if one.flags.fnc else "C"
    return are_equal(*(memoryview(each.ravel(order).view("u1")) for each in (one, other)))


# -- reading ---------------------------------------------------------------------------


def _reader_for(kind: type) -> Callable[[Value], State]:
    if kind in (array_type(), imported_class("numpy", "memmap")):
        return _state_of_array
    if kind in (memoryview, pickle.PickleBuffer):
        return memoryview
    reduce = (
        _OF_CODE.get(kind)
        or reducers(is_bare=False).get(kind)
        or cloudpickle.Pickler.dispatch_table.get(kind)
        or operator.methodcaller("__reduce_ex__", 4)
    )
    # Tasks attach to handles and to shared memory, so a copy would lose their writes.
    if home_of_handles(kind):
        return lambda obj: None if is_handle(obj) else _flat(reduce(obj))
    if kind is imported_class("torch", "Tensor"):
        return lambda obj: None if obj.is_cpu and obj.is_shared() else _flat(reduce(obj))
    return lambda obj: _flat(reduce(obj))


def _state_of_array(array: Array) -> State:
    if not is_array(array):  # a memmap stands for its file, unless it is a copy
        return array.view(array_type()) if array.mode in (None, "c") else None
    if array.dtype.hasobject:
        return _flat(array.__reduce__())
    return array if is_private(array) or not reduce_shared_array(array, tuple) else None


def _flat(reduced: Value) -> Reduction | None:
    if type(reduced) is not tuple:  # the name of a global
        return None
    padded: tuple[Any, ...] = (*reduced, None, None, None, None)
    make, args, attributes, items, pairs, setter = padded[:6]
    items = None if items is None else tuple(items)
    pairs = None if pairs is None else tuple(pairs)
    return Reduction((None if make is _NEW else make, attributes, items, pairs, setter, *args))


@dataclass(frozen=True)
class _FunctionLike:
    """A callable that recreates the function `original` with other defaults and closure.

    An item of a map may be a function, such as a lambda whose captured variable the generator
    changes later. This rebuilds it with the values that it had when it was yielded.
    """

    original: FunctionType

    def __call__(self, defaults: Value, keywords: Value, closure: Value) -> FunctionType:
        like = self.original
        made = FunctionType(like.__code__, like.__globals__, like.__name__, defaults, closure)
        made.__kwdefaults__ = keywords
        for name in functools.WRAPPER_ASSIGNMENTS:
            setattr(made, name, getattr(like, name))
        return made


def _reduce_function(function: FunctionType) -> object:
    own = (function.__defaults__, function.__kwdefaults__, function.__closure__)
    if not ((any(own) or vars(function)) and is_sent_by_value(function)):
        return None
    return (_FunctionLike(function), own, vars(function))


_OF_CODE: dict[type, Reducer] = {
    FunctionType: _reduce_function,
    CellType: lambda cell: (CellType, (), (None, {"cell_contents": cell.cell_contents})),
    MethodType: lambda method: (MethodType, (method.__func__, method.__self__)),
}


# -- rebuilding ------------------------------------------------------------------------


def is_rebuilt_by_own_code(obj: object, state: State) -> bool:
    """Return whether rebuilding an object from its state runs code of its own class.

    Such code, like ``__setstate__``, may change the objects that it is given, so it must get
    copies.
    """
    if type(state) is not Reduction or type(obj) in _OF_CODE:
        return False
    make, _, _, _, setter, *args = state
    return bool(setter or (make is not None and args) or hasattr(type(obj), "__setstate__"))


def rebuilt(
    state: State, part: Callable[[Value], Value], register: Callable[[Value], Value]
) -> Value:
    """Create an object from its saved contents (`state`), as unpickling would.

    Parameters
    ----------
    part
        Returns what takes the place of an object in the state.
    register
        Called with the new object before it is filled, because its parts may refer to it.
        Returns the object, or another one if such a cycle has created it meanwhile.
    """
    kind = type(state)
    if kind is Reduction:
        make, attributes, items, pairs, setter, *args = state
        new = (_NEW if make is None else part(make))(*map(part, args))  # type: ignore[operator]
        if (made := register(new)) is new:
            _fill(made, part(items) or (), part(pairs) or ())
            if attributes is not None:
                (setter or _set_attributes)(made, part(attributes))
    elif kind is list:
        (made := register([])).extend(map(part, state))
    elif kind is dict:
        (made := register({})).update((part(k), part(each)) for k, each in state.items())
    else:
        made = register(kind(map(part, state)) if parts_of(state) else copied(state))
    return made


def _fill(obj: Value, items: Iterable[object], pairs: Iterable[tuple[object, object]]) -> None:
    for item in items:
        obj.append(item)
    for key, value in pairs:
        obj[key] = value


def _set_attributes(obj: Value, attributes: Value) -> None:
    if hasattr(type(obj), "__setstate__"):
        obj.__setstate__(attributes)
        return
    in_dict, in_slots = attributes if type(attributes) is tuple else (attributes, {})
    if in_dict:
        obj.__dict__.update(in_dict)
    for name, value in in_slots.items():
        setattr(obj, name, value)
