"""Checks and reads the sequences of a map, and divides them into parts.

`parts` joins the parts again. Errors name the item of a part that cannot be pickled.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from itertools import batched
from typing import Any, SupportsIndex

from parallelz.errors import SerializationError
from parallelz.items.parts import Item, check_dist, cut, kind_of
from parallelz.options.values import integer_of
from parallelz.safe_strings import brief_repr
from parallelz.serialize.lazy_input.passive import are_in_memory, are_passive
from parallelz.serialize.lazy_input.undo_log import columns_as_read, list_as_read
from parallelz.serialize.payload import BOUND, BOUND_CHUNK, CHUNK, Call, describe_unpicklable

Columns = Sequence[Iterable[object]]
"""The sequences of a map: one for each argument of its function."""


Sliceable = Any
"""An object with a length and slices, such as a list, tuple, range or array."""


def check_chunksize(chunksize: SupportsIndex) -> int:
    size = integer_of(chunksize)
    if size is None or size < 1:
        raise ValueError(f"chunksize must be 1 or more, not {brief_repr(chunksize)}")
    return size


def check_max_outstanding(value: SupportsIndex | str) -> int | None:
    """Return how many tasks of a lazy map may be pending: 0 for any, None for ``"auto"``."""
    if isinstance(value, str) and value == "auto":
        return None
    count = integer_of(value)
    if count is None or count < 0:
        raise ValueError(
            "max_outstanding must be 'auto', a count, or 0 for no limit, not"
            f" {brief_repr(value)}"
        )
    return count


def check_iterable(sequences: Sequence[object]) -> None:
    """Check that each input of a map is iterable, without starting to read it.

    This catches a constant that the user meant for every call, as in ``map(f, items, 3)``,
    before any task is submitted.
    """
    for number, each in enumerate(sequences, 1):
        if type(each) in (list, tuple, range):  # the checks below take a microsecond
            continue
        can_be_read = isinstance(each, Iterable) or hasattr(type(each), "__getitem__")
        if _is_scalar(each) or not can_be_read:
            raise TypeError(
                f"sequence {number} of map must be iterable, not {brief_repr(each)}"
                f" ({type(each).__name__}). To give each call the same value, use"
                " functools.partial or a lambda"
            )


def check_sequences(method: str, sequences: Sequence[object]) -> None:
    """Raise ValueError if a map has no sequences, and TypeError if one is not iterable."""
    if not sequences:
        raise ValueError(f"{method} needs at least one sequence")
    check_iterable(sequences)


def slices(length: int, part_count: int, dist: str = "b") -> list[slice]:
    """Return the slices that divide `length` items into `part_count` nearly equal parts.

    `dist` is "b" for consecutive blocks, or "r" for round-robin.

    >>> slices(10, 4)
    [slice(0, 3, None), slice(3, 6, None), slice(6, 8, None), slice(8, 10, None)]
    """
    check_dist(dist)
    if dist == "r":
        return [slice(part, length, part_count) for part in range(part_count)]
    size, more_count = divmod(length, part_count)
    ends = [(part + 1) * size + min(part + 1, more_count) for part in range(part_count)]
    return [slice(start, end) for start, end in zip([0, *ends], ends, strict=False)]


def partition(sequence: Sliceable, part_count: int, dist: str = "b") -> list[Item]:
    """Divide a sequence into `part_count` nearly equal parts, some of which may be empty.

    `dist` is "b" for consecutive blocks, or "r" for round-robin.

    >>> partition(range(5), 2)
    [range(0, 3), range(3, 5)]
    """
    return [cut(sequence, part) for part in slices(len(sequence), part_count, dist)]


def chunks_of_columns(
    sequences: Sequence[Item], length: int
) -> Iterator[tuple[Sequence[object], ...]]:
    """Divide several sequences together into parts of `length`, up to the end of the shortest.

    Ranges and arrays are sliced, because a slice is much faster to pickle than separate items.

    >>> list(chunks_of_columns([range(5), "abcde"], 3))
    [((0, 1, 2), ('a', 'b', 'c')), ((3, 4), ('d', 'e'))]
    >>> list(chunks_of_columns([range(5)], 3))
    [(range(0, 3),), (range(3, 5),)]
    """
    if not are_passive(sequences):
        sequences = [*map(tuple, columns_as_read(sequences))]
    if are_in_memory(sequences):
        shortest = min(map(len, sequences))
        for start in range(0, shortest, length):
            part = slice(start, min(start + length, shortest))
            yield tuple(each[part] for each in sequences)
    elif len(sequences) == 1:
        for items in batched(sequences[0], length):
            yield (items,)
    else:
        for rows in batched(zip(*sequences, strict=False), length):
            yield tuple(zip(*rows, strict=True))


def chunk_call(kind: int, columns: tuple[object, ...], return_exceptions: bool) -> Call:  # noqa: FBT001
    """Return one call that runs the function for several items, which form a chunk.

    `columns` has one sequence for each argument of the function. `kind` is how a single item
    would be called: `PLAIN`, or `BOUND` if the function also gets the engine's namespace.
    """
    kwargs: dict[str, object] = {"return_exceptions": True} if return_exceptions else {}
    return BOUND_CHUNK if kind == BOUND else CHUNK, columns, kwargs


def columns(sequences: Sequence[Item]) -> tuple[Sequence[object], ...]:
    """Return the sequences with equal lengths: that of the shortest, as in ``zip``.

    Arrays, ranges and lists keep their types. Other iterables become lists, and an endless one
    is read only up to the shortest length. The items of a data frame or table are its columns,
    as for the built-in `map`.
    """
    sequences = [
        list(each) if (kind := kind_of(each)) and not kind.has_items else each
        for each in columns_as_read(sequences)
    ]
    if not all(map(_is_sliceable, sequences)):
        # In step, because several may be one iterator, or depend on each other.
        steps = (range(len(each)) if _is_sliceable(each) else each for each in sequences)
        rows = [*zip(*steps, strict=False)]
        sequences = [
            each if _is_sliceable(each) else [row[place] for row in rows]
            for place, each in enumerate(sequences)
        ]
    length = min(map(len, sequences))
    return tuple(
        each if len(each) == length else cut(each, slice(length)) for each in sequences
    )


def as_sliceable(sequence: Iterable[object]) -> Sliceable:
    """Return `sequence` in a form that can be cut into one part for each engine.

    A dict raises TypeError, because its values would be lost.
    """
    if _is_sliceable(sequence):
        return sequence
    is_mapping = isinstance(sequence, Mapping)
    if _is_scalar(sequence) or is_mapping or not isinstance(sequence, Iterable):
        raise TypeError(
            "give a sequence to be cut, such as a list or an array, not"
            f" {brief_repr(sequence)} ({type(sequence).__name__})"
        )
    return list_as_read(sequence)


def _is_scalar(candidate: object) -> bool:
    """Return whether an object is an array without dimensions, such as ``np.array(3)``.

    It has the methods of a sequence, but iterating over it fails.
    """
    return getattr(candidate, "ndim", 1) == 0


def _is_sliceable(candidate: object) -> bool:
    if isinstance(candidate, Sequence):
        return not isinstance(candidate, deque)  # a sequence without slices
    # Arrays and series. Sets and mappings have a length, too, but no slices. A data set of
    # xarray is a mapping that claims to be an array.
    is_array = hasattr(candidate, "__len__") and hasattr(candidate, "__array__")
    return is_array and not (isinstance(candidate, Mapping) or _is_scalar(candidate))


# -- which item cannot be pickled ------------------------------------------------------


@contextlib.contextmanager
def items_named(depth: int, number_of: Callable[[int, int], int]) -> Iterator[None]:
    """Add the number of the item to pickling errors that are raised in the block.

    Parameters
    ----------
    depth
        How deep the items are inside a call: 2 for an argument, 3 for an item of an argument.
    number_of
        Returns the number of an item, given the index of the call and the item's index in it.
    """
    try:
        yield
    except SerializationError as error:
        if len(error.path) < depth:
            raise
        place = error.path[depth - 1].strip("[]")
        number = number_of(error.call_index, int(place) if place.isdecimal() else 0)
        path = (f"item {number}", *error.path[depth:])
        named = SerializationError(describe_unpicklable(path, error.reason))
        named.reason = error.reason
        for note in getattr(error, "__notes__", ()):
            named.add_note(note)
        raise named from error.__cause__


def numbering_items(chunksize: int, first: int = 0) -> AbstractContextManager[None]:
    """Return a context in which a pickling error names the map's item that has caused it.

    Each call in the block has `chunksize` items, and the first item has the number `first`.
    """
    depth = 2 if chunksize == 1 else 3
    return items_named(depth, lambda call, place: first + call * chunksize + place % chunksize)
