"""Pickles the simplest DataFrames and Series as their numbers and their axes.

For a small one, pandas' own pickle takes as long as a typical task does. Only the sender looks
at private attributes, so every version of pandas can load these pickles.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from parallelz.serialize.reducers.arrays import Array, array_type, is_numeric

Pandas = Any
"""An object of pandas, which may not be installed."""


def reducers_of_dataframes() -> dict[type, Callable[[Pandas], object]]:
    """Return the reducers, if pandas is imported. Before version 2, it would convert axes."""
    pandas = sys.modules.get("pandas")
    if pandas is None or getattr(pandas, "__version__", "0.").startswith(("0.", "1.")):
        return {}
    return dict.fromkeys((pandas.DataFrame, pandas.Series), _reduce)


def _reduce(data: Pandas) -> object:
    blocks: Any = getattr(getattr(data, "_mgr", None), "blocks", [])
    values: Array = blocks[0].values if len(blocks) == 1 else None
    is_array = type(values) is array_type()
    if (
        not is_array
        or not is_numeric(values.dtype)
        or data.attrs
        or not data.flags.allows_duplicate_labels
        or data._metadata != ([] if values.ndim == 2 else ["_name"])
    ):
        return data.__reduce_ex__(5)
    if values.ndim == 1:
        return _make_series, (values, _short(data.index), data.name)
    places = blocks[0].mgr_locs  # of the columns in the block
    if not places.is_slice_like or places.as_slice != slice(0, len(values), 1):
        return data.__reduce_ex__(5)
    return _make_dataframe, (values, _short(data.index), _short(data.columns))


def _short(axis: Pandas) -> object:
    is_range = type(axis) is sys.modules["pandas"].RangeIndex and axis.name is None
    return (axis.start, axis.stop, axis.step) if is_range else axis


def _axis(pandas: Pandas, short: Pandas) -> Pandas:
    return pandas.RangeIndex.from_range(range(*short)) if type(short) is tuple else short


def _make_series(values: Array, index: object, name: object) -> Pandas:
    import pandas

    return pandas.Series(values, _axis(pandas, index), name=name, copy=False)


def _make_dataframe(values: Array, index: object, columns: object) -> Pandas:
    import pandas

    return pandas.DataFrame(values.T, _axis(pandas, index), _axis(pandas, columns), copy=False)
