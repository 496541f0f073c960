"""Unpickles many small calls or results at once, loading their classes only once.

`item_pickler` describes the format.
"""

from __future__ import annotations

import pickle
from collections.abc import Sequence
from operator import itemgetter
from typing import Any

from parallelz.serialize import payload
from parallelz.serialize.by_value.class_cache import prefix_in
from parallelz.serialize.item_pickler import PLAIN_START, SMALL_BYTES_MAX
from parallelz.serialize.payload import NUMPY_MARK
from parallelz.serialize.reducers.arrays import has_bare_array, with_fixed_arrays

_PREFIX_COST = 40  # a byte of a prefix takes as long to load as so many bytes take to copy


def are_plain(items: Sequence[bytes]) -> bool:
    """Return whether all these pickles are marked as containing only built-in types.

    Unpickling them then runs none of the user's code.
    """
    return _all_begin_with(PLAIN_START, items)


def load_items(items: Sequence[bytes], head: bytes = b"") -> list[Any]:
    """Unpickle many small pickles, with the same values as `payload.load` gives for each.

    `head` is their common start, which has their classes, and belongs in front of each.
    """
    start, first = common_start(items)
    values = [payload.load(head + each) for each in items[:first]]
    if first < len(items):
        values += load_alike(head, start, items[first:])
    if len(values) != len(items):  # `map` has swallowed the error
        raise pickle.UnpicklingError("an object has raised StopIteration")
    return values


def load_alike(head: bytes, start: bytes, items: Sequence[bytes]) -> list[Any]:
    """Unpickle many small calls or results that use the same classes, all at once.

    Each of the `items` begins with `start`, and belongs behind `head`; together, these two name
    the classes.
    """
    whole = head + start
    if is_worth_joining(whole, items):
        bodies = map(itemgetter(slice(len(start), -len(pickle.STOP))), items)
        loaded = pickle.loads(b"".join([whole, pickle.MARK, *bodies, pickle.LIST, pickle.STOP]))
    else:
        loaded = [*map(pickle.loads, map(head.__add__, items))]
    is_final = NUMPY_MARK not in whole or not has_bare_array(loaded, is_writable=True)
    return loaded if is_final else [*map(with_fixed_arrays, loaded)]


def common_start(items: Sequence[bytes]) -> tuple[bytes, int]:
    """Return the common start of the last pickles, and the index from which all have it.

    The index is ``len(items)`` if there is none. Together with the slice's head, that start
    names all their classes, so the rest of these pickles need not be searched for code.
    """
    start = prefix_in(items[-1]) + PLAIN_START
    # The first ones were pickled before the prefix was complete.
    first = next((at for at, item in enumerate(items) if item.startswith(start)), 0)
    return start, first if _all_begin_with(start, items[first:]) else len(items)


def is_worth_joining(start: bytes, items: Sequence[bytes]) -> bool:
    """Return whether these pickles are small enough to load faster as one joined pickle.

    That halves the time of a map over small objects.
    """
    return len(items[-1]) <= SMALL_BYTES_MAX + _PREFIX_COST * len(start)


def _all_begin_with(start: bytes, items: Sequence[bytes]) -> bool:
    return min(items).startswith(start) and max(items).startswith(start)
