"""Unpickles the items of a slice, with their classes once; see `item_pickler`."""

from __future__ import annotations

import contextlib
import io
import pickle
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, repeat
from operator import itemgetter
from typing import Any, cast

from parallelz.protocol.buffers import Buffer
from parallelz.protocol.slices import without_frames
from parallelz.serialize import payload
from parallelz.serialize.item_pickler import PLAIN_START, SMALL_BYTES_MAX
from parallelz.serialize.memo_prefix import prefix_in
from parallelz.serialize.payload import NUMPY_MARK, Call
from parallelz.serialize.reducers.arrays import with_fixed_arrays
from parallelz.serialize.references import may_mention_reference
from parallelz.system.signal_errors import pass_on_signal_error

GROUP_COUNT = 64  # calls that are prepared together
_READ_BYTES = 512  # pickle copies the whole buffer of its file for each item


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
    if first < len(items):
        stream = _as_list(start, items[first:])
        alike = pickle.loads(stream)
        values += map(with_fixed_arrays, alike) if stream.find(NUMPY_MARK) >= 0 else alike
    return values


def load_calls(items: Sequence[Buffer], first: int) -> Iterator[Call | None]:
    """Yield the calls from `first` on; None for each that the caller must unpickle itself.

    Unpickling an object runs the user's code, which may print, hang or crash. That must count
    for the right task, so only calls that `are_plain` are unpickled ahead of their turn.
    """
    starts = range(first, len(items), GROUP_COUNT)
    return chain.from_iterable(_calls(items[start : start + GROUP_COUNT]) for start in starts)


def _calls(group: Sequence[Buffer]) -> Iterable[Call | None]:
    items, frames = without_frames([*group])
    if not frames:
        if are_plain(items):
            with contextlib.suppress(Exception):
                return load_plain(items)
        elif not may_mention_reference(b"".join(items)):
            return _in_turn(items)
    return repeat(None, len(items))


def _in_turn(items: Sequence[bytes]) -> Iterator[Any]:
    """Unpickle each item when it is asked for; yield None from the first failure on."""
    start, first = _alike(items)
    done_count = 0
    try:
        for item in items[:first]:
            yield payload.load(item)
            done_count += 1
        if first < len(items):
            # The prefix stays in the memo of the unpickler, for the items after the first.
            bodies = map(itemgetter(slice(len(start), None)), items[first:])
            stream = b"".join([start, *bodies])
            load = pickle.Unpickler(io.BufferedReader(io.BytesIO(stream), _READ_BYTES)).load
            has_arrays = stream.find(NUMPY_MARK) >= 0
            while done_count < len(items):
                yield with_fixed_arrays(load(), holders=1) if has_arrays else load()
                done_count += 1
    except Exception as error:  # noqa: BLE001 - the user's own __setstate__ may raise anything
        pass_on_signal_error(error)
    yield from repeat(None, len(items) - done_count)


def _alike(items: Sequence[bytes]) -> tuple[bytes, int]:
    """Return what the last items begin with, and from which place on they can be joined."""
    last = items[-1]
    start = prefix_in(last) + PLAIN_START
    if len(last) > SMALL_BYTES_MAX or not last.startswith(start):
        return start, len(items)
    # The first ones were pickled before the prefix was complete.
    first = next(place for place, item in enumerate(items) if item.startswith(start))
    return start, first if _all_begin_with(start, items[first:]) else len(items)


def _as_list(start: bytes, items: Sequence[bytes]) -> bytes:
    """Return the pickle of a list of items that all begin with `start`."""
    bodies = map(itemgetter(slice(len(start), -len(pickle.STOP))), items)
    return b"".join([start, pickle.MARK, *bodies, pickle.LIST, pickle.STOP])


def _all_begin_with(start: bytes, items: Sequence[bytes]) -> bool:
    return min(items).startswith(start) and max(items).startswith(start)
