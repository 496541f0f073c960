"""Pickles a slice of Arrow data without the rest of its table, which pyarrow would add."""

from __future__ import annotations

import contextlib
import sys
from typing import Any

_SLACK_BYTES = 1024


def arrow_types() -> list[type]:
    """Return pyarrow's classes of arrays, of which its columns, batches and tables consist."""
    found = [*filter(None, [getattr(sys.modules.get("pyarrow"), "Array", None)])]
    for kind in found:  # it grows
        found += kind.__subclasses__()
    return found


def reduce_arrow(array: Any) -> object:  # noqa: ANN401 - of pyarrow
    arrow = sys.modules["pyarrow"]
    with contextlib.suppress(
        arrow.ArrowException
    ):  # some types have no size, or cannot be joined
        if array.get_total_buffer_size() > 2 * array.nbytes + _SLACK_BYTES:
            array = arrow.concat_arrays([array])
    return array.__reduce_ex__(5)
