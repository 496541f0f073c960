"""Finds the lists behind the input of a lazy map, to which its loop may yet append."""

from __future__ import annotations

import operator
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

_LIST_ITERATOR = type(iter([0]))


def growing_in(source: Any) -> list[Iterator[object]]:  # noqa: ANN401 - any iterator
    """Return the iterators of lists behind an iterator.

    Such an iterator finds new items only if it was never asked beyond its last one.
    """
    if type(source) is _LIST_ITERATOR:
        return [source]
    return [each for part in parts_of(source) for each in growing_in(part)]


def is_any_dry(lists: Iterable[Iterator[object]]) -> bool:
    """Return whether one of the iterators from `growing_in` has no further item now."""
    return not all(map(operator.length_hint, lists))


def parts_of(source: Any) -> Sequence[Iterator[object]]:  # noqa: ANN401 - any iterable
    """Return the iterators behind a `zip` or an `enumerate`; none for any other input."""
    if type(source) not in (zip, enumerate):
        return ()
    return [each for each in source.__reduce__()[1] if isinstance(each, Iterator)]
