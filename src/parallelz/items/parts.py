"""Joins the parts of a sequence that `partition` has split.

There are two ways to distribute a sequence. ``"b"`` (blocks) gives each part consecutive items,
and the first parts one item more if the items do not divide evenly. ``"r"`` (round-robin) deals
the items out like cards.

Libraries are not imported here: a program that has one of their objects has loaded them.
"""

from __future__ import annotations

import array
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import accumulate, chain, islice, pairwise, starmap, zip_longest
from typing import Any, NamedTuple, TypeGuard, cast

from parallelz.system.python.named_classes import imported, names_of_bases

_END = object()

Item = Any
"""A user's sequence or table, or one of its items. Their types cannot be imported."""


def check_dist(dist: str) -> None:
    """Raise ValueError unless `dist` names a way to divide a sequence among engines."""
    if dist not in ("b", "r"):
        raise ValueError(f"dist must be 'b' (blocks) or 'r' (round-robin), not {dist!r}")


def join(parts: Sequence[object], dist: str = "b") -> object:
    """Join the parts into which a sequence was divided, in the original order of the items.

    Arrays, data frames and tables are joined to one of their kind, and other sequences to a
    list.

    Anything else (as after a scatter with ``flatten``) is returned as a list of the parts. So
    are bytes and strings, which are often single values.
    """
    check_dist(dist)
    arrays = imported("numpy.ndarray")
    if any(isinstance(part, arrays) for part in parts):
        return _join_arrays(parts, dist)
    kind = kind_of(parts[0]) if parts else None
    if kind is not None and all(kind_of(part) is kind for part in parts):
        joined, order = kind.join(parts), _dealt_order(parts) if dist == "r" else []
        return kind.pick(joined, order) if order else joined  # pyarrow has no type for no order
    sequences = [part for part in parts if is_part(part)]
    if len(sequences) < len(parts):
        return list(parts)
    return list(chain.from_iterable(sequences) if dist == "b" else items_of(sequences, dist))


def is_part(candidate: object) -> TypeGuard[Iterable[Item]]:
    """Return whether an engine's value is a series of items, such as a list or an array.

    A string counts as a single item.
    """
    if isinstance(candidate, list | tuple | range):
        return True
    kind = kind_of(candidate)
    if kind is not None:
        return kind.has_items
    is_array = isinstance(candidate, imported("numpy.ndarray"))
    return is_array and cast("Item", candidate).ndim > 0


def items_of[T](parts: Iterable[Iterable[T]], dist: str = "b") -> Iterator[T]:
    """Yield the items of a divided sequence in their original order.

    Each part is fetched from `parts` only when it is needed. `dist` says how the sequence was
    divided: "b" into consecutive blocks, "r" round-robin.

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
    for turn in zip_longest(*iterators, fillvalue=_END):
        yield from (cast("T", item) for item in turn if item is not _END)


def _join_arrays(parts: Sequence[object], dist: str) -> object:
    numpy = sys.modules["numpy"]
    arrays = [numpy.asanyarray(part) for part in parts]
    if any(array.ndim == 0 for array in arrays):
        return list(parts)
    filled = _filled(arrays)
    if dist == "b":
        return _concatenate(filled)
    step = len(arrays)
    places = [numpy.arange(n, n + len(each) * step, step) for n, each in enumerate(arrays)]
    return _concatenate(filled, numpy.argsort(numpy.concatenate(places)))


def _concatenate(arrays: Sequence[Item], order: Item = ...) -> Item:
    """Join the numpy arrays that engines have returned into one array, indexed by `order`.

    `order` has the indices that restore the original order of the items; by default, nothing is
    reordered. The result keeps the byte order, class and fill value of the parts, which numpy
    would drop, so a gathered array is like the one that was scattered.
    """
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


# -- frames, series, tables, tensors, labelled arrays and `array.array` ----------------


class Kind(NamedTuple):
    """The functions that join the engines' parts of one type, such as pandas data frames.

    `join` concatenates the parts, and `pick` selects rows by position, to restore their order
    after a round-robin split. `has_items` is False for tables, because iterating over them does
    not yield their rows.
    """

    join: Callable[[Sequence[Item]], Item]
    pick: Callable[[Item, list[int]], Item]  # the items at these positions, in this order
    has_items: bool = True  # False: who iterates gets columns


def cut(sequence: Item, part: int | slice | list[int]) -> Item:
    """Return ``sequence[part]``, but always by position, also for the objects of pandas."""
    # Indexing in pandas may select by label, or select columns.
    positions: Item = getattr(sequence, "iloc", sequence)
    return positions[part]


def kind_of(candidate: object) -> Kind | None:
    """Return the `Kind` that joins the parts of a data frame, tensor or similar object.

    Return None for other types and for single values. Types are recognized by name, so their
    libraries need not be imported.
    """
    if getattr(candidate, "ndim", 1) == 0:
        return None  # a single value
    return next((_KINDS[k] for k in names_of_bases(type(candidate)) if k in _KINDS), None)


def _dealt_order(parts: Sequence[Item]) -> list[int]:
    """Return the indices that restore the original order after round-robin parts are joined.

    For example, "abcde" is divided into "ace" and "bd", which join to "acebd". The indices are
    then ``[0, 3, 1, 4, 2]``.
    """
    ends = accumulate(map(len, parts), initial=0)
    return [*items_of(starmap(range, pairwise(ends)), "r")]


def _filled(parts: Sequence[Item]) -> Sequence[Item]:
    """Return the non-empty parts of a divided array or table, or the first if all are empty.

    An empty part may have another data type, which would change the type of the joined result.
    """
    return [part for part in parts if len(part)] or parts[:1]


def _join_frames(package: str, parts: Sequence[Item]) -> Item:
    return sys.modules[package].concat(_filled(parts))


def _join_index(parts: Sequence[Item]) -> Item:
    filled = _filled(parts)
    return filled[0].append(list(filled[1:]))


def _join_labelled(parts: Sequence[Item]) -> Item:
    filled = _filled(parts)
    return sys.modules["xarray"].concat(filled, filled[0].dims[0])


def _join_chunked(parts: Sequence[Item]) -> Item:
    chunks = [chunk for part in parts for chunk in part.chunks]
    return sys.modules["pyarrow"].chunked_array(chunks, parts[0].type)


def _join_array(parts: Sequence[array.array[Any]]) -> array.array[Any]:
    joined: array.array[Any] = array.array(parts[0].typecode)
    for part in parts:
        joined.extend(part)
    return joined


def _take(table: Item, order: list[int]) -> Item:
    return table.take(order)


_KINDS = {
    "pandas.DataFrame": Kind(partial(_join_frames, "pandas"), cut, has_items=False),
    "pandas.Series": Kind(partial(_join_frames, "pandas"), cut),
    "pandas.Index": Kind(_join_index, _take),
    "polars.DataFrame": Kind(partial(_join_frames, "polars"), cut, has_items=False),
    "polars.Series": Kind(partial(_join_frames, "polars"), cut),
    "xarray.DataArray": Kind(_join_labelled, cut),
    "torch.Tensor": Kind(lambda parts: sys.modules["torch"].cat(list(parts)), cut),
    "pyarrow.Table": Kind(
        lambda parts: sys.modules["pyarrow"].concat_tables(parts), _take, has_items=False
    ),
    "pyarrow.RecordBatch": Kind(
        lambda parts: sys.modules["pyarrow"].concat_batches(parts), _take, has_items=False
    ),
    "pyarrow.Array": Kind(lambda parts: sys.modules["pyarrow"].concat_arrays(parts), _take),
    "pyarrow.ChunkedArray": Kind(_join_chunked, _take),
    "array.array": Kind(
        _join_array,
        lambda joined, order: array.array(joined.typecode, map(joined.__getitem__, order)),
    ),
}
