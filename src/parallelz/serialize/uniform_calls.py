"""Pickles the calls of a slice several times as fast as `ItemPickler` if they are uniform."""

from __future__ import annotations

import functools
import pickle
from collections import deque
from collections.abc import Sequence, Set
from itertools import chain
from operator import attrgetter, itemgetter, length_hint
from types import SimpleNamespace
from typing import Any, cast

from parallelz.protocol.buffers import INLINE_BYTES_MAX
from parallelz.serialize.item_pickler import ItemPickler
from parallelz.serialize.payload import PLAIN_PROTOCOL, SIMPLE_TYPES, Call
from parallelz.serialize.reducers.arrays import Array, array_type, reduce_bare_array
from parallelz.serialize.reducers.table import reducers

_FLAT_LENGTH_MAX = 256 * 1024  # of all tuples, and of all strings, in a slice
_ARRAY_BYTES_MAX = INLINE_BYTES_MAX - 1024  # leaves room for the rest of the pickle
_layout_of = attrgetter("dtype", "shape", "strides")


def dump_uniform(
    calls: Sequence[Call], watched: Set[int], bytes_max: int
) -> list[bytes] | None:
    """Return the items of the first calls, or None if they need an `ItemPickler`.

    Parameters
    ----------
    watched
        The ids of mutable objects that must not be among the arguments.
    bytes_max
        Arrays get no more items once these are so large.
    """
    if any(map(itemgetter(2), calls)):
        return None
    first = calls[0][1]
    if len(first) == 1 and type(first[0]) is array_type():
        count = bytes_max // max(cast("Array", first[0]).nbytes, 1) + 1
        return _dump_arrays(calls[:count], watched)
    return _dump_flat(calls)


def _dump_flat(calls: Sequence[Call]) -> list[bytes] | None:
    """Pickle calls with only numbers and short strings, or tuples of these; otherwise None.

    Such values are immutable and have no cycles, so they need neither a memo nor any rules.
    The exception is a tuple that occurs twice in one call, which must stay one object.
    """
    values: list[Any] = [*chain.from_iterable(map(itemgetter(1), calls))]
    types = set(map(type, values))
    if types == {tuple} and sum(map(len, values)) <= _FLAT_LENGTH_MAX:
        if len(values) != len(calls) and any(len({*map(id, a)}) < len(a) for _, a, _ in calls):
            return None
        values = [*chain.from_iterable(values)]
        types = set(map(type, values))
    if not types <= SIMPLE_TYPES:
        return None
    if str in types and sum(map(length_hint, values)) > _FLAT_LENGTH_MAX:
        return None
    items: list[bytes] = []
    pickler = pickle.Pickler(SimpleNamespace(write=items.append), PLAIN_PROTOCOL)
    pickler.fast = True
    deque(map(pickler.dump, calls), maxlen=0)
    is_small = len(items) == len(calls) and max(map(len, items)) < INLINE_BYTES_MAX
    return items if is_small else None


def _dump_arrays(calls: Sequence[Call], watched: Set[int]) -> list[bytes] | None:
    """Pickle calls with one small array each, such as the rows of a matrix; otherwise None.

    If the arrays have the same layout, their pickles differ only in their data.
    """
    kind, (first,), _ = cast("tuple[int, tuple[Array], object]", calls[0])
    if not (
        0 < first.nbytes <= _ARRAY_BYTES_MAX
        and first.dtype.kind in "biufc"
        and not first.flags.fnc
        and reducers(is_bare=True)[type(first)] is reduce_bare_array
        and {(each[0], len(each[1])) for each in calls} == {(kind, 1)}
    ):
        return None
    arrays: list[Array] = [*chain.from_iterable(map(itemgetter(1), calls))]
    if (
        set(map(type, arrays)) != {type(first)}
        or len(set(map(_layout_of, arrays))) > 1
        or any(map(attrgetter("dtype.metadata"), arrays))
        or not watched.isdisjoint(map(id, arrays))
    ):
        return None
    around = _around_data(kind, first.dtype.char, first.dtype.byteorder, first.shape)
    return [array.tobytes().join(around) for array in arrays]


@functools.lru_cache(maxsize=16)
def _around_data(
    kind: int, char: str, order: str, shape: tuple[int, ...]
) -> tuple[bytes, bytes]:
    """Return what precedes and what follows the data of the array in the item of a call."""
    import numpy

    zeros = numpy.zeros(shape, order + char)
    ones = numpy.ndarray(shape, zeros.dtype, b"\xff" * zeros.nbytes)
    pickler = ItemPickler()
    # The first item has no prefix yet.
    _, one, other = (cast("bytes", pickler.dump((kind, (a,), {}))) for a in (ones, ones, zeros))
    start = next(place for place, byte in enumerate(one) if byte != other[place])
    return one[:start], one[start + zeros.nbytes :]
