"""Unpickles the items of a slice, with their classes once; see `item_pickler`."""

from __future__ import annotations

import contextlib
import io
import pickle
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, repeat, starmap
from operator import itemgetter
from typing import Any, cast

from parallelz.protocol.buffers import INLINE_BYTES_MAX, Buffer
from parallelz.protocol.slices import Items, Numbers, Pickles, RangeCalls, payload_of
from parallelz.serialize import payload
from parallelz.serialize.by_value.class_cache import prefix_in
from parallelz.serialize.item_pickler import PLAIN_START, SMALL_BYTES_MAX, start_of_arrays
from parallelz.serialize.payload import NUMPY_MARK, PLAIN
from parallelz.serialize.reducers.arrays import with_fixed_arrays
from parallelz.serialize.references import may_mention_reference
from parallelz.system.signal_errors import pass_on_signal_error

GROUP_COUNT = 256  # calls that are prepared together
GROUP_BYTES = 256 * 1024
_PREFIX_COST = 40  # a byte of a prefix takes as long to load as so many bytes take to copy
_READ_BYTES = 512  # pickle copies the whole buffer of its file for each item


Loaded = tuple[object, ...] | list[Any] | None
"""A call: its arguments if it has nothing else; a `Call` as a list; None: it is not loaded."""


def all_bytes(items: Items) -> list[bytes] | None:
    """Return the items as a list if all of them could be in a message."""
    if isinstance(items, Pickles) and items.nbytes >= len(items) * INLINE_BYTES_MAX:
        return None  # without a copy of them
    each = [*items]
    is_inline = isinstance(items, Pickles) and type(items.data) is bytes
    return each if is_inline or set(map(type, each)) == {bytes} else None


def are_plain(items: Sequence[bytes]) -> bool:
    """Return whether all items are marked as having only built-in types."""
    return _all_begin_with(PLAIN_START, items)


def load_plain(items: Sequence[bytes]) -> list[Any]:
    """Unpickle items that `are_plain`."""
    if len(items[-1]) > SMALL_BYTES_MAX:
        return [*map(pickle.loads, items)]
    return cast("list[Any]", pickle.loads(_as_list(PLAIN_START, items)))


def load_items(items: Sequence[bytes]) -> list[Any]:
    """Unpickle items that are no frames, as `payload.load` would do one by one."""
    start, first = _alike(items)
    values = [*map(payload.load, items[:first])]
    if alike := items[first:]:
        is_joined = _is_worth_joining(start, alike)
        loaded = pickle.loads(_as_list(start, alike)) if is_joined else map(pickle.loads, alike)
        values += map(with_fixed_arrays, loaded) if NUMPY_MARK in start else loaded
    if len(values) != len(items):  # `map` has swallowed the error
        raise pickle.UnpicklingError("an object has raised StopIteration")
    return values


def load_calls(items: Items, first: int, group_count: int = GROUP_COUNT) -> Iterator[Loaded]:
    """Yield the calls from `first` on; None for each that the caller must unpickle itself.

    Unpickling an object runs the user's code, which may print, hang or crash. That must count
    for the right task, so only calls of built-in types and bare arrays are unpickled ahead of
    their turn, `group_count` at a time.
    """
    if isinstance(items, RangeCalls):
        return zip(items.numbers[first:])
    if isinstance(items, Pickles):
        group_count = min(group_count, max(GROUP_BYTES * len(items) // items.nbytes, 16))
    starts = range(first, len(items), group_count)
    return chain.from_iterable(_calls(items[start : start + group_count]) for start in starts)


def _calls(group: Items) -> Iterable[Loaded]:
    if isinstance(group, Numbers):
        return group.values
    if (items := all_bytes(group)) is None:
        return _until_failure(map(_call_in, group), len(group))
    if (is_plain := are_plain(items)) or _all_begin_with(start_of_arrays(), items):
        with contextlib.suppress(Exception):
            calls = load_plain(items) if is_plain else load_items(items)
            kinds, args, kwargs = zip(*calls, strict=True)
            return (
                _until_failure(iter(calls), len(calls)) if any(kinds) or any(kwargs) else args
            )
    else:
        start, first = _alike(items)
        if not any(map(may_mention_reference, (start, *items[:first]))):
            others = _until_failure(map(payload.load, items[:first]), first)
            alike = _each_alike(start, items[first:])
            return chain(others, _until_failure(alike, len(items) - first))
    return repeat(None, len(items))


def _call_in(item: Buffer) -> object:
    """Unpickle a call of any size; return None if it may contain a `Reference`."""
    pickled, buffers = payload.pickle_in(*payload_of(item))
    if may_mention_reference(bytes(pickled)):
        return None
    return payload.load_parts(pickled, buffers)


def _each_alike(start: bytes, items: Sequence[bytes]) -> Iterator[Any]:
    """Return an iterator that unpickles each item when it is asked for."""
    loaded: Iterator[Any] = map(pickle.loads, items)
    holders = 0
    if items and _is_worth_joining(start, items):
        # The prefix stays in the memo of the unpickler, for the items after the first.
        stream = b"".join([start, *map(itemgetter(slice(len(start), None)), items)])
        unpickler = pickle.Unpickler(io.BufferedReader(io.BytesIO(stream), _READ_BYTES))
        loaded, holders = starmap(unpickler.load, repeat((), len(items))), 1
    return map(with_fixed_arrays, loaded, repeat(holders)) if NUMPY_MARK in start else loaded


def _until_failure(calls: Iterator[Any], count: int) -> Iterator[Loaded]:
    """Yield `count` calls; None from the first failure on."""
    try:
        for call in calls:
            yield call and ([*call] if call[0] != PLAIN or call[2] else call[1])
            count -= 1
    except Exception as error:  # noqa: BLE001 - the user's own __setstate__ may raise anything
        pass_on_signal_error(error)
    yield from repeat(None, count)


def _alike(items: Sequence[bytes]) -> tuple[bytes, int]:
    """Return what the last items begin with, and the place of the first of these.

    That start names all their classes, so nobody has to search the rest.
    """
    start = prefix_in(items[-1]) + PLAIN_START
    # The first ones were pickled before the prefix was complete.
    first = next((at for at, item in enumerate(items) if item.startswith(start)), 0)
    return start, first if _all_begin_with(start, items[first:]) else len(items)


def _is_worth_joining(start: bytes, items: Sequence[bytes]) -> bool:
    return len(items[-1]) <= SMALL_BYTES_MAX + _PREFIX_COST * len(start)


def _as_list(start: bytes, items: Sequence[bytes]) -> bytes:
    """Return the pickle of a list of items that all begin with `start`."""
    bodies = map(itemgetter(slice(len(start), -len(pickle.STOP))), items)
    return b"".join([start, pickle.MARK, *bodies, pickle.LIST, pickle.STOP])


def _all_begin_with(start: bytes, items: Sequence[bytes]) -> bool:
    return min(items).startswith(start) and max(items).startswith(start)
