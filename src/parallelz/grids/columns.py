"""Holds the cells of a grid as one column for each axis.

Columns are faster than a dict for each cell: the work for a value is done once, and then
repeated by reference.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from parallelz.safe_strings import brief_repr

ABSENT: Final = object()
"""Stands for the value of an axis in a cell that lacks it."""


class Axis(NamedTuple):
    """The values of an axis in three forms, as lists of equal length."""

    passed: list[Any]  # to the function
    shown: list[Any]  # in rows
    texts: list[str]  # in seeds, with the name of the axis; "" for `ABSENT`
    absolute_path: object = None  # the first value that is or holds one

    def repeated(self, inner: int, outer: int) -> Axis:
        """Return each value `inner` times in a row, and all that `outer` times."""
        passed, shown, texts = (
            [*itertools.chain.from_iterable([k] * inner for k in each)] if inner > 1 else each
            for each in (self.passed, self.shown, self.texts)
        )
        return Axis(passed * outer, shown * outer, texts * outer, self.absolute_path)


class Columns:
    """`count` cells, in the order of their rows.

    Attributes
    ----------
    axes
        Each has one value for each cell.
    shapes
        The combinations of names that cells have.
    """

    def __init__(
        self, axes: dict[str, Axis], shapes: list[tuple[str, ...]], count: int
    ) -> None:
        self.axes, self.shapes, self.count = axes, shapes, count

    def cell_text(self, number: int) -> str:
        values = ((name, axis.shown[number]) for name, axis in self.axes.items())
        return ", ".join(f"{name}={brief_repr(k)}" for name, k in values if k is not ABSENT)


def dicts_of(columns: Mapping[str, Sequence[object]]) -> list[dict[str, Any]]:
    """Return a dict for each position in `columns`."""
    values = zip(*columns.values(), strict=True)
    return [*map(dict, map(zip, itertools.repeat([*columns]), values))]
