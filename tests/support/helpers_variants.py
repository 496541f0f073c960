"""Long variants of a test, which only `make extended` and `pytest --all` run."""

from __future__ import annotations

import pytest


def extended(*values: object) -> list[object]:
    """Mark values for `pytest.mark.parametrize`; a tuple is the values of several arguments."""
    rows = (value if isinstance(value, tuple) else (value,) for value in values)
    return [pytest.param(*row, marks=pytest.mark.extended) for row in rows]
