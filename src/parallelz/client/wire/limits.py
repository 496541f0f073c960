"""The limit of unfinished tasks per client, and what a call does when it is reached."""

from __future__ import annotations

from typing import Literal, SupportsIndex

from parallelz.options.values import integer_of

OUTSTANDING_MAX = 2_000_000
"""The default limit of unfinished tasks per client."""
WhenFull = Literal["block", "raise"]


def check_limit(value: SupportsIndex) -> int:
    """Check a value for `max_outstanding` and return it."""
    limit = integer_of(value)
    if limit is None or limit < 1:
        raise ValueError(f"max_outstanding must be an int, 1 or more, not {value!r}")
    return limit


def check_when_full(value: WhenFull) -> WhenFull:
    """Check a value for `when_full` and return it."""
    if value not in ("block", "raise"):
        raise ValueError(f'when_full must be "block" or "raise", not {value!r}')
    return value
