"""Joins cells and their results to rows that all have the same columns.

The results may have taken a night, so an odd one causes a warning here, and never an error.
"""

from __future__ import annotations

import dataclasses
import itertools
import numbers
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from parallelz.errors import RemoteError
from parallelz.grids.columns import ABSENT, Columns, dicts_of
from parallelz.grids.values import SIMPLE_TYPES
from parallelz.safe_strings import counted, text_of
from parallelz.structures.dicts import DICTS
from parallelz.warning_categories import CorrectnessWarning, ParallelzWarning, UsageWarning

RESULT, EXCEPTION = "result", "exception"

_EXACT_MAX = 2**53  # no larger int is sure to fit into a float

Row = dict[str, Any]


class Table:
    """The rows of those cells of a grid that have a result.

    Parameters
    ----------
    cells
        The number of each result's cell.
    defaults
        What to show for an axis that a cell lacks.
    is_failure
        Tells errors from exceptions that are data. If given, there is a column ``exception``.

    Attributes
    ----------
    doubts
        The text and category of each warning that the user should get.
    """

    def __init__(
        self,
        grid: Columns,
        cells: Sequence[int],
        results: Sequence[object],
        defaults: Mapping[str, object],
        *,
        is_failure: Callable[[BaseException], bool] | None,
    ) -> None:
        self._grid, self._cells, self._defaults = grid, cells, defaults
        self.doubts: list[tuple[str, type[ParallelzWarning]]] = []
        self._columns = {name: self._axis(name) for name in grid.axes}
        failures = _failures_among(results, is_failure) if is_failure else {}
        fields = _fields_of(results, failures)
        for name, values in fields.items():
            self._add_field(name, values, failures, fields)
        if is_failure:  # polars refuses a text after 100 Nones
            self._columns[EXCEPTION] = [failures.get(k, "") for k in range(len(results))]
        if failures:
            place, text = next(iter(failures.items()))
            self._doubt(
                f"{len(failures):,} of {counted(len(results), 'cell')} failed. Their rows have"
                " None for results, which means and plots skip silently; see the column"
                f" {EXCEPTION!r}. The first is ({grid.cell_text(cells[place])}): {text}"
            )

    def rows(self) -> list[Row]:
        return dicts_of(self._columns)

    def _doubt(self, text: str, category: type[ParallelzWarning] = CorrectnessWarning) -> None:
        self.doubts.append((text, category))

    def _axis(self, name: str) -> list[object]:
        shown = self._grid.axes[name].shown
        if not all(name in each for each in self._grid.shapes):
            shown = _filled(shown, self._defaults.get(name))
        shown = _of_one_type(shown)  # of all cells, so that partial tables have the same types
        is_whole = self._cells == range(len(shown))
        return shown if is_whole else [*map(shown.__getitem__, self._cells)]

    def _add_field(
        self,
        name: str,
        values: list[object],
        failures: Mapping[int, str],
        fields: Iterable[str],
    ) -> None:
        if name in self._grid.axes and self._repeats_axis(name, values):
            return
        column = name
        while column in (*self._columns, EXCEPTION) or (column != name and column in fields):
            column = f"{RESULT}_{column}"
        if column != name:
            text = f"the column {name!r} is taken, so that field of the results is {column!r}"
            self._doubt(text, UsageWarning)
        if object in map(type, values):  # which is faster than a search for `ABSENT`
            places = (k for k, each in enumerate(values) if each is ABSENT)
            if lacking := [place for place in places if place not in failures]:
                self._doubt(
                    f"{len(lacking):,} of {counted(len(values) - len(failures), 'result')}"
                    f" had no field {name!r}, so their rows have None there. The first is that"
                    f" of ({self._grid.cell_text(self._cells[lacking[0]])})"
                )
            values = _filled(values, None)
        self._columns[column] = _of_one_type(values)

    def _repeats_axis(self, name: str, values: list[object]) -> bool:
        passed = self._grid.axes[name].passed
        return all(
            value is ABSENT or _is_equal(value, shown) or _is_equal(value, passed[cell])
            for value, shown, cell in zip(values, self._columns[name], self._cells, strict=True)
        )


def _failures_among(
    results: Sequence[object], is_failure: Callable[[BaseException], bool]
) -> dict[int, str]:
    """Return a text such as "ValueError: no curve" for each failure, by its position."""
    failures = {}
    for place, each in enumerate(results):
        if isinstance(each, BaseException) and is_failure(each):
            parts = type(each).__name__, text_of(each)
            if isinstance(each, RemoteError):
                parts = each.ename, each.evalue
            failures[place] = ": ".join(filter(None, parts))
    return failures


def _fields_of(
    results: Sequence[object], failures: Mapping[int, str]
) -> dict[str, list[object]]:
    """Return the values of each field of the results, with `ABSENT` where one lacks it."""
    kinds = {*map(type, results)}
    if kinds and kinds <= SIMPLE_TYPES:
        return {RESULT: [*results]}
    records: Sequence[Any] = results
    if kinds != {dict} or {*map(type, itertools.chain.from_iterable(records))} != {str}:
        records = [{} if k in failures else _record_of(each) for k, each in enumerate(results)]
    names = dict.fromkeys(itertools.chain.from_iterable(records))
    return {name: [each.get(name, ABSENT) for each in records] for name in names}


def _record_of(result: Any) -> Mapping[str, object]:  # noqa: ANN401 - any object
    if isinstance(result, tuple) and hasattr(result, "_fields"):
        return dict(zip(result._fields, result, strict=False))
    if dataclasses.is_dataclass(result) and not isinstance(result, type):
        return {k.name: getattr(result, k.name, ABSENT) for k in dataclasses.fields(result)}
    if issubclass(type(result), DICTS) and all(isinstance(name, str) for name in result):
        return result  # type: ignore[no-any-return]
    return {RESULT: result}


def _is_equal(first: object, second: object) -> bool:
    try:
        is_equal: Any = first is second or first == second
        return not getattr(is_equal, "ndim", 0) and bool(is_equal)
    except Exception:  # noqa: BLE001 - the user's objects may fail in any way
        return False


def _filled(column: list[object], default: object) -> list[object]:
    return [default if each is ABSENT else each for each in column]


def _of_one_type(column: list[Any]) -> list[Any]:
    """Turn the ints among floats into floats. After 100 ints, polars would cut 0.5 to 0."""
    kinds = {k for k in {*map(type, column)} if k in (int, float) or k.__module__ == "numpy"}
    ints = {kind for kind in kinds if issubclass(kind, numbers.Integral)}
    if not (ints and any(issubclass(kind, numbers.Real) for kind in kinds - ints)):
        return column
    return [float(k) if type(k) in ints and abs(k) <= _EXACT_MAX else k for k in column]
