"""Finds the strings in columns of pyarrow and polars, which a pickle hides in buffers.

They may name input files. pandas keeps its texts in such columns, too.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from parallelz.system.python.named_classes import instances

LIBRARIES = ("pyarrow.", "polars.")
_OF_TEXTS = re.compile("string|categorical|enum", re.IGNORECASE)  # also inside lists, records


def texts_in(value: Any) -> Iterator[str]:  # noqa: ANN401 - any object of these libraries
    """Yield the strings in a value. pyarrow pickles its tables as their arrays."""
    cells: list[object] = []
    if instances([value], "pyarrow.Array"):
        cells = value.to_pylist() if _OF_TEXTS.search(str(value.type)) else []
    elif instances([value], "polars.Series"):
        cells = value.to_list() if _OF_TEXTS.search(str(value.dtype)) else []
    elif instances([value], "polars.DataFrame"):
        for column in value.get_columns():
            yield from texts_in(column)
    for cell in cells:  # it grows
        if type(cell) is str:
            yield cell
        elif isinstance(cell, list | tuple | dict):
            cells += cell.values() if isinstance(cell, dict) else cell
