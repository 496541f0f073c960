"""Joins the parts of a sequence that `views.partition` has split. Does no I/O.

There are two ways to distribute a sequence. ``"b"`` (blocks) gives each part consecutive items,
and the first parts one item more if the items do not divide evenly. ``"r"`` (round-robin) deals
the items out like cards.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, TypeGuard, TypeVar

from parallelz.client.results.tables import join_dealt, kind_of

T = TypeVar("T")

Item = Any
"""An item of a user's sequence."""


def check_dist(dist: str) -> None:
    """Raise ValueError unless `dist` is a way to distribute."""
    if dist not in ("b", "r"):
        raise ValueError(f"dist must be 'b' (blocks) or 'r' (round-robin), not {dist!r}")


def join(parts: Sequence[object], dist: str = "b") -> object:
    """Join the parts from `partition`: arrays, frames and tables to one, sequences to a list.

    Anything else (as after a scatter with ``flatten``) is returned as a list of the parts. So
    are bytes and strings, which are often single values.
    """
    check_dist(dist)
    numpy = sys.modules.get("numpy")
    if numpy is not None and any(isinstance(part, numpy.ndarray) for part in parts):
        return _join_arrays(parts, dist)
    kind = kind_of(parts[0]) if parts else None
    if kind is not None and all(kind_of(part) is kind for part in parts):
        return kind.join(parts) if dist == "b" else join_dealt(parts, kind)
    sequences = [part for part in parts if is_part(part)]
    if len(sequences) < len(parts):
        return list(parts)
    return list(chain.from_iterable(sequences) if dist == "b" else items_of(sequences, dist))


def is_part(candidate: object) -> TypeGuard[Iterable[Item]]:
    """Whether this is a slice of the sequence, and not a single item, as a str may be."""
    if isinstance(candidate, list | tuple | range):
        return True
    kind = kind_of(candidate)
    if kind is not None:
        return kind.has_items
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(candidate, numpy.ndarray) and candidate.ndim > 0


def items_of(parts: Iterable[Iterable[T]], dist: str = "b") -> Iterator[T]:
    """Yield the items of parts in their original order, fetching each part when needed.

    >>> "".join(items_of(["ad", "be", "c"], "r"))
    'abcde'
    """
    if dist == "b":
        for part in parts:
            yield from part
        return
    iterators: list[Iterator[T]] = []
    for part in parts:
        iterators.append(iter(part))
        yield from islice(iterators[-1], 1)
    while iterators:
        remaining = []
        for iterator in iterators:
            for item in islice(iterator, 1):
                remaining.append(iterator)
                yield item
        iterators = remaining


def _join_arrays(parts: Sequence[object], dist: str) -> object:
    numpy = sys.modules["numpy"]
    arrays = [numpy.asanyarray(part) for part in parts]
    if any(array.ndim == 0 for array in arrays):
        return list(parts)
    filled = [array for array in arrays if len(array)] or arrays[:1]
    if dist == "b":
        return _concatenate(filled)
    step = len(arrays)
    places = [numpy.arange(n, n + len(each) * step, step) for n, each in enumerate(arrays)]
    return _concatenate(filled, numpy.argsort(numpy.concatenate(places)))


def _concatenate(arrays: Sequence[Item], order: Item = ...) -> Item:
    """Concatenate and index; keep what numpy drops: byte order, class and fill value."""
    numpy = sys.modules["numpy"]
    first = arrays[0]
    masked = [array for array in arrays if isinstance(array, numpy.ma.MaskedArray)]
    joined = (numpy.ma if masked else numpy).concatenate(arrays)[order]
    if all(array.dtype == first.dtype for array in arrays):
        joined = joined.astype(first.dtype, copy=False)
    if type(joined) is numpy.ndarray and all(type(array) is type(first) for array in arrays):
        joined = joined.view(type(first))
    if masked:
        joined.fill_value = masked[0].fill_value
    return joined
