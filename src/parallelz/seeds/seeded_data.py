"""Removes two kinds of randomness from the data of seeded calls, which no seed controls.

One is a list that an earlier item on the same worker has shuffled. The other is the order of a
set of strings, which depends on the hash seeds of the engine and of the client that pickled it.
"""

from __future__ import annotations

import contextlib
import copy
import itertools
import weakref
from collections.abc import Callable, Iterable, Iterator
from types import CodeType, FunctionType, ModuleType
from typing import Any

from parallelz.seeds.hash_seed import has_default_hash_seed
from parallelz.serialize.by_value.walk import walk
from parallelz.serialize.bytecode import facts_of
from parallelz.serialize.payload import SIMPLE_TYPES
from parallelz.serialize.reducers.arrays import array_type

OBJECTS_MAX = 200  # that are searched inside the arguments or the variables of one call

_ordered: weakref.WeakValueDictionary[int, set[object]] = weakref.WeakValueDictionary()


def with_own_arguments(function: Callable[..., object]) -> Callable[..., object]:
    """Wrap a function so that each call gets deep copies of its arguments.

    The items of a chunk may share an object. Without the copy, an item that shuffles a list
    would change the input of the next.
    """

    def call(*args: Any) -> object:  # noqa: ANN401 - any arguments
        if not SIMPLE_TYPES.issuperset(map(type, args)):
            fixed = {id(a): a for a in args if _is_array(a) and not a.flags.writeable}
            with contextlib.suppress(Exception):  # some objects can only be pickled our way
                args = copy.deepcopy(args, fixed)
        return function(*args)

    return call


def prepare(function: object) -> list[Any]:
    """Give the sets of strings that a function uses the same order in each process.

    Return the lists and arrays that the function may shuffle, which the caller must restore
    after each call. There are none unless its code contains the name ``shuffle``. Both keep the
    results of a seeded map from depending on which worker runs which item.
    """
    data: list[Any] = []
    found = walk(function, lambda each: data.append(each) or ())  # type: ignore[func-returns-value]
    functions = [each for each in found if type(each) is FunctionType]
    for each in functions:
        names = facts_of(each.__code__).global_names
        data += map(each.__globals__.get, names)  # also those of the user's modules
        if has_default_hash_seed():
            if (code := _in_order(each.__code__)) is not each.__code__:
                each.__code__ = code
            for name in names:
                if type(value := each.__globals__.get(name)) is frozenset:
                    each.__globals__[name] = _in_order(value)
    order_sets(data)
    if not any("shuffle" in facts_of(each.__code__).words for each in functions):
        return []
    return [each for each in _inside(data) if _can_be_shuffled(each)]


@contextlib.contextmanager
def restored(sequences: list[Any]) -> Iterator[None]:
    """Put the contents of these lists and arrays back after the block."""
    before = [each.copy() for each in sequences]
    try:
        yield
    finally:
        for each, items in zip(sequences, before, strict=True):
            each[:] = items


def detached(value: object, sequences: list[Any]) -> object:
    """Return a task's result, or a deep copy if it refers to one of these lists and arrays.

    Otherwise restoring them would change the result, too.
    """
    inside, ids = _inside([value]), set(map(id, sequences))
    views = (each.base for each in inside if _is_array(each))
    is_shared = not ids.isdisjoint(map(id, (*inside, *views)))
    return copy.deepcopy(value) if is_shared else value


def order_sets(values: Iterable[Any]) -> tuple[Any, ...] | None:
    """Give the sets of strings inside some values the same order in each process.

    Sets are rebuilt in place. Return the values, with frozensets of strings among them
    replaced. Return None if there is no set, or if the user has chosen a hash seed.
    """
    if not has_default_hash_seed():
        return None  # the user has chosen one, and may rely on the numbers that it gives
    sets = [each for each in _inside(values) if type(each) in (set, frozenset)]
    for each in sets:
        if type(each) is set and _ordered.get(id(each)) is not each and _has_text(each):
            items = sorted(each, key=repr)
            each.clear()
            each.update(items)
            _ordered[id(each)] = each
    return tuple(map(_in_order, values)) if sets else None


def _in_order(value: Any) -> Any:  # noqa: ANN401 - any object
    """Rebuild a frozenset of strings so that it iterates in the same order in each process.

    For a code object, do so with the frozensets among its constants.
    """
    if type(value) is frozenset and len(value) <= 10 * OBJECTS_MAX and _has_text(value):
        return frozenset(sorted(value, key=repr))
    if type(value) is CodeType:
        constants = tuple(map(_in_order, value.co_consts))
        if any(new is not old for new, old in zip(constants, value.co_consts, strict=True)):
            return value.replace(co_consts=constants)
    return value


def _has_text(items: Iterable[object]) -> bool:
    first = itertools.islice(items, OBJECTS_MAX)
    return any(type(k) in (str, bytes) or (type(k) is tuple and _has_text(k)) for k in first)


def _is_array(value: object) -> bool:
    return type(value) is array_type()


def _can_be_shuffled(value: Any) -> bool:  # noqa: ANN401 - any object
    if _is_array(value):
        return bool(value.flags.writeable and value.ndim)
    return type(value) is list and bool(value)  # an empty one collects something


def _inside(values: Iterable[Any]) -> list[Any]:
    """Return these values and the objects nested in them, up to about `OBJECTS_MAX`."""
    found = [each for each in values if type(each) not in SIMPLE_TYPES]
    for value in found:  # it grows meanwhile
        kind = type(value)
        inner: Iterable[Any] = ()
        if kind in (list, tuple, dict):
            inner = value.values() if kind is dict else value
        elif kind.__dictoffset__ and not issubclass(kind, FunctionType | type | ModuleType):
            inner = getattr(value, "__dict__", {}).values()
        first = itertools.islice(inner, max(OBJECTS_MAX - len(found), 0))
        found += (each for each in first if type(each) not in SIMPLE_TYPES)
    return found
