"""Finds the strings in columns of pyarrow and polars, which a pickle hides in buffers.

They may name input files. pandas keeps its texts in such columns, too.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

from parallelz.system.python.named_classes import instances

LIBRARIES = ("pyarrow.", "polars.")
_OF_TEXTS = re.compile("string|categorical|enum", re.IGNORECASE)  # also inside lists, records


def texts_in(value: Any) -> Iterator[str]:  # noqa: ANN401 - any object of these libraries
    """Yield the strings in a value. pyarrow pickles its tables as their arrays."""
    for part in _parts_of(value):
        if type(part) is str:
            yield part
        elif part is not None:
            yield from texts_in(part)


def _parts_of(value: Any) -> Iterable[object]:  # noqa: ANN401 - any object
    """Return strings, or inner columns. Other cells may not convert, such as a distant date."""
    parts: Iterable[object] = ()
    if instances([value], "pyarrow.Array") and _OF_TEXTS.search(str(value.type)):
        if instances([value], "pyarrow.StructArray"):
            parts = value.flatten()
        elif instances([value], "pyarrow.MapArray"):
            parts = [value.keys, value.items]
        else:
            is_list = value.type.num_fields and hasattr(value, "flatten")
            parts = [value.flatten()] if is_list else value.to_pylist()
    elif instances([value], "polars.Series") and _OF_TEXTS.search(str(value.dtype)):
        if hasattr(value.dtype, "fields"):
            parts = [value.struct.unnest()]
        else:
            parts = [value.explode()] if value.dtype.is_nested() else value.to_list()
    elif instances([value], "polars.DataFrame"):
        parts = value.get_columns()
    return parts
