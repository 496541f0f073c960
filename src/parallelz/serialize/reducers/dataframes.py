"""Pickles tables compactly: the simplest ones of pandas, and slices of pyarrow's.

A simple DataFrame or Series travels as its numbers and its axes.
For a small one, pandas' own pickle takes as long as a typical task does. Only the sender looks
at private attributes, so every version of pandas can load these pickles. The names of columns
are the same in most items, so they are pickled and unpickled once, and then copied.
"""

from __future__ import annotations

import contextlib
import functools
import pickle
import sys
from collections.abc import Callable
from typing import Any

from parallelz.serialize.reducers.arrays import Array, array_type, is_numeric
from parallelz.serialize.reducers.mapped_arrays import memmap_behind
from parallelz.serialize.reducers.shared import shared_owner

Pandas = Any
"""An object of pandas, which may not be installed."""

_LABEL_COUNT_MAX = 256
_LABELS_LENGTH_MAX = 8192  # of all labels of an axis, because the latest axes are kept


def reducers_of_dataframes() -> dict[type, Callable[[Pandas], object]]:
    """Return the reducers for pandas' tables and indices, by type.

    The dict is empty if pandas is not imported, or is older than 2.0, which would convert the
    axes.
    """
    pandas = sys.modules.get("pandas")
    if pandas is None or getattr(pandas, "__version__", "0.").startswith(("0.", "1.")):
        return {}
    tables = dict.fromkeys((pandas.DataFrame, pandas.Series), reduce_table)
    return tables | {pandas.Index: _reduce_index}


def reduce_table(data: Pandas) -> object:
    """Return a reduce value for pickle that rebuilds a DataFrame or Series."""
    return _simplest(data) or data.__reduce_ex__(5)


def is_plain_table(data: Pandas) -> bool:
    """Return whether this is a DataFrame or Series that holds only numbers, times and texts.

    pandas copies such a table as completely as pickle would, and faster. Some tables do not
    count, such as those with `attrs`, or in shared or mapped memory.
    """
    pandas: Any = sys.modules.get("pandas")
    if type(data) not in (getattr(pandas, "DataFrame", None), getattr(pandas, "Series", None)):
        return False
    blocks = getattr(getattr(data, "_mgr", None), "blocks", ())
    parts = (*(each.values for each in blocks), *data.axes)
    return bool(blocks) and not data.attrs and all(_is_plain_part(pandas, k) for k in parts)


def _is_plain_part(pandas: Pandas, part: Pandas) -> bool:
    # pandas' copy has the order of C, and the order decides how sums are rounded.
    is_array = type(part) is array_type()
    if is_array and (part.flags.fnc or shared_owner(part) is not None):
        return False
    if is_array and memmap_behind(part) is not None:  # its pickle may only name the file
        return False
    if part.dtype.kind in "biufcmM" or type(part.dtype) is pandas.StringDtype:
        return True
    return bool(pandas.api.types.infer_dtype(part) == "string")


def copy_of_table(data: Pandas) -> Pandas:
    """Return a deep copy of a DataFrame or Series, including its index and columns.

    `DataFrame.copy` alone shares the labels with the original.
    """
    made = data.copy()
    made.index = data.index.copy(deep=True)
    if data.ndim == 2:
        made.columns = data.columns.copy(deep=True)
    return made


def _simplest(data: Pandas) -> tuple[object, tuple[Array, object, object]] | None:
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
        return None
    if values.ndim == 1:
        return _make_series, (values, _short(data.index), data.name)
    places = blocks[0].mgr_locs  # of the columns in the block
    if not places.is_slice_like or places.as_slice != slice(0, len(values), 1):
        return None
    return _make_dataframe, (values, _short(data.index), _short(data.columns))


def _short(axis: Pandas) -> object:
    is_range = type(axis) is sys.modules["pandas"].RangeIndex and axis.name is None
    return (axis.start, axis.stop, axis.step) if is_range else axis


def _axis(pandas: Pandas, short: Pandas) -> Pandas:
    return pandas.RangeIndex.from_range(range(*short)) if type(short) is tuple else short


def _reduce_index(axis: Pandas) -> object:
    pickled = _pickled_labels(axis)
    return axis.__reduce_ex__(5) if pickled is None else (_make_index, (pickled,))


def _pickled_labels(axis: Pandas) -> bytes | None:
    """Return the cached pickle of a pandas Index of a few strings; None for any other."""
    pandas = sys.modules["pandas"]
    if type(axis) is not pandas.Index or type(axis.name) not in (str, type(None)):
        return None
    is_text = type(dtype := axis.dtype) is pandas.StringDtype or dtype == "O"
    labels = axis.tolist() if is_text and len(axis) <= _LABEL_COUNT_MAX else []
    if {*map(type, labels)} != {str} or sum(map(len, labels)) > _LABELS_LENGTH_MAX:
        return None
    return _pickled_index(tuple(labels), dtype, axis.name)


@functools.lru_cache(maxsize=16)
def _pickled_index(labels: tuple[str, ...], dtype: Pandas, name: str | None) -> bytes:
    return pickle.dumps(sys.modules["pandas"].Index(labels, dtype, name=name), 5)


_loaded_index = functools.lru_cache(maxsize=16)(pickle.loads)


def _make_index(pickled: bytes) -> Pandas:
    return _loaded_index(pickled).copy(deep=True)  # users assign to `columns.values`


def _make_series(values: Array, index: object, name: object) -> Pandas:
    import pandas

    return pandas.Series(values, _axis(pandas, index), name=name, copy=False)


def _make_dataframe(values: Array, index: object, columns: object) -> Pandas:
    import pandas

    return pandas.DataFrame(values.T, _axis(pandas, index), _axis(pandas, columns), copy=False)


_SLACK_BYTES = 1024


def arrow_types() -> list[type]:
    """Return pyarrow's classes of arrays, of which its columns, batches and tables consist."""
    found = [*filter(None, [getattr(sys.modules.get("pyarrow"), "Array", None)])]
    for kind in found:  # it grows
        found += kind.__subclasses__()
    return found


def reduce_arrow(array: Any) -> object:  # noqa: ANN401 - of pyarrow
    """Reduce a slice of Arrow data without the rest of its table, which pyarrow would add."""
    arrow = sys.modules["pyarrow"]
    with contextlib.suppress(
        arrow.ArrowException
    ):  # some types have no size, or cannot be joined
        if array.get_total_buffer_size() > 2 * array.nbytes + _SLACK_BYTES:
            array = arrow.concat_arrays([array])
    return array.__reduce_ex__(5)
