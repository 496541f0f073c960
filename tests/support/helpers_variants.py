"""Variants of a test: long ones, and those for bare forks."""

from __future__ import annotations

import pytest


def extended(*values: object) -> list[object]:
    """Mark values that only `make extended` and `pytest --all` run.

    A tuple is the values of several arguments.
    """
    rows = (value if isinstance(value, tuple) else (value,) for value in values)
    return [pytest.param(*row, marks=pytest.mark.extended) for row in rows]


NEEDS_FORKS = [pytest.mark.forks, pytest.mark.linux(reason="only Linux forks the program")]
BARE = pytest.param("bare", marks=NEEDS_FORKS)
"""The variant for bare forks, in a file whose other variant shares one cluster."""
