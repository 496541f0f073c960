"""Tags: the user's key-value pairs on tasks, and how they are stored. Does no I/O.

They are stored as JSON, which every database can query. Only values that all databases store
and compare in the same way are allowed.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from typing import TypeGuard

import msgspec

COUNT_MAX = 32  # of one task
NAME_LENGTH_MAX = 100
TAG_LENGTH_MAX = 1000
INT_MAX = 2**53  # up to which every whole number is a float

PREFIX = "tags."
"""Before the name of a tag in a query."""

TagValue = str | int | float

_NAME = re.compile(f"[A-Za-z0-9_-]{{1,{NAME_LENGTH_MAX}}}")


def is_tag(key: str) -> bool:
    """Return whether a key in a query names a tag, as ``tags.seed`` does."""
    return key.startswith(PREFIX)


def name_of(key: str) -> str:
    """Return the name of the tag that a key of a query means."""
    return key.removeprefix(PREFIX)


def is_name(name: object) -> bool:
    """Whether a tag can have this name."""
    return isinstance(name, str) and _NAME.fullmatch(name) is not None


def is_value(value: object) -> TypeGuard[TagValue]:
    """Whether a tag can have this value."""
    if isinstance(value, str):
        return len(value) <= TAG_LENGTH_MAX and is_plain(value)
    if isinstance(value, float):
        return math.isfinite(value)
    return isinstance(value, int) and not isinstance(value, bool) and abs(value) <= INT_MAX


def is_plain(text: str) -> bool:
    """Whether every database can hold and compare a string."""
    # SQLite cannot take the one as a parameter, and ends a string inside JSON at the other.
    return not any("\ud800" <= char <= "\udfff" or char == "\0" for char in text)


def packed(tags: Mapping[str, TagValue]) -> bytes | None:
    """Return the valid ones among these tags as JSON; None if there are none."""
    kept = {name: value for name, value in tags.items() if is_name(name) and is_value(value)}
    return msgspec.json.encode(kept) if kept else None
