"""Derives the random stream of a sweep's cell from its names and values.

Users publish numbers that depend on this, so its results must never change. The formula is in
docs/sweeps.md#the-seed-of-a-cell.
"""

from __future__ import annotations

import datetime
import hashlib
import json
from collections.abc import Iterable
from typing import Any

_DIGITS = 12  # so that 0.3 and 0.1 + 0.2 draw alike
_INDEX_BYTES = 16


def seed_text_of(value: Any) -> str:  # noqa: ANN401 - a value as a row shows it
    """Return the text that stands for a value in a seed. Equal numbers have the same text.

    >>> seed_text_of({"rate": 0.1 + 0.2, "layers": (8.0, True)})
    '{"layers":[8,1],"rate":0.3}'
    """
    if isinstance(value, int):
        return str(int(value))
    if type(value) is float:
        rounded = value if value.is_integer() else float(f"{value:.{_DIGITS}g}")
        return str(int(rounded)) if rounded.is_integer() else repr(rounded)
    if type(value) is tuple:
        return f"[{','.join(map(seed_text_of, value))}]"
    if type(value) is dict:
        return f"{{{','.join(label_of(k) + seed_text_of(value[k]) for k in sorted(value))}}}"
    return json.dumps(value.isoformat() if isinstance(value, datetime.date) else value)


def label_of(name: str) -> str:
    """Return what stands before the text of a named value."""
    return f"{json.dumps(name)}:"


def indices_of(cells: Iterable[Iterable[str]]) -> list[int]:
    """Return the index of each cell's stream, given its labelled texts in the order of names.

    An empty text stands for an axis that the cell lacks.
    """
    sha256, from_bytes = hashlib.sha256, int.from_bytes
    return [
        from_bytes(sha256(f"{{{','.join(filter(None, k))}}}".encode()).digest()[:_INDEX_BYTES])
        for k in cells
    ]
