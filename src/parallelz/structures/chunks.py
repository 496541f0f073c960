"""Divides items into parts of equal length."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice


def chunked[T](items: Iterable[T], length: int) -> Iterator[tuple[T, ...]]:
    """Divide `items` into parts of `length`; the last one may be shorter.

    >>> list(chunked("abcde", 2))
    [('a', 'b'), ('c', 'd'), ('e',)]
    """
    iterator = iter(items)
    return iter(lambda: tuple(islice(iterator, length)), ())
