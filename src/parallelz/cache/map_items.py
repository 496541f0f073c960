"""Decides what the cache may store of a map's items, among which there may be a token."""

from __future__ import annotations

import datetime
import functools
import operator
import os
import re
from collections.abc import Callable, Sequence
from pathlib import PurePath
from typing import Any

from parallelz.serialize.payload import SEEDED, Call

LENGTH_MAX = 200  # of a string or tuple
TOKEN_LENGTH_MIN = 20

NUMBERS = frozenset([int, float, complex, bool, type(None)])

_TOKEN = re.compile(r"[\w.-]+")


class SameTexts:
    """Finds the parts that are the same text in all items, as with ``repeat(token)``.

    They tell no rows apart. A map that `is_single` has no other item to compare with.
    """

    def __init__(self, *, is_single: bool) -> None:
        self._texts: dict[int, str] | None = {} if is_single else None  # by their places

    def __bool__(self) -> bool:
        return bool(self._texts)

    def compare(self, calls: Sequence[Call]) -> bool:
        """Take the next calls; return whether a text that was the same so far now varies."""
        if self._texts is None:
            parts = _parts_of(_items_of(calls[:1])[0])[:LENGTH_MAX]
            self._texts = {k: each for k, each in enumerate(parts) if isinstance(each, str)}
        if not (known_count := len(self._texts)):
            return False
        rows = _items_of(calls)
        if {*map(type, rows)} != {tuple}:
            rows = [*map(_parts_of, rows)]
        self._texts = {k: text for k, text in self._texts.items() if _all_have(rows, k, text)}
        return len(self._texts) < known_count

    def hidden_in(self, items: Sequence[object]) -> list[object]:
        """Return items with None in the place of these texts."""
        places = self._texts or {}

        def hidden(item: tuple[object, ...]) -> tuple[object, ...]:
            parts = [*item]
            for place in places:
                parts[place] = None
            return tuple(parts)

        return [hidden(k) if type(k) is tuple else None if 0 in places else k for k in items]


def shown_items(calls: Sequence[Call]) -> list[object]:
    """Return the item of each call, with None for all that is long or may be private."""
    items = _items_of(calls)
    if NUMBERS.issuperset(map(type, items)):
        return items
    is_token = functools.cache(_is_token)
    return [_shown(item, is_token) for item in items]


def _items_of(calls: Sequence[Call]) -> list[Any]:
    """Return the argument of each call, or the tuple of several; None if it has keywords."""
    rows = [
        None if more else args[:-2] if kind & SEEDED else args for kind, args, more in calls
    ]
    return [row[0] if row and len(row) == 1 else row for row in rows]


def _parts_of(item: object) -> tuple[object, ...]:
    return item if type(item) is tuple else (item,)


def _all_have(rows: Sequence[tuple[object, ...]], place: int, text: str) -> bool:
    if min(map(len, rows)) <= place:
        return False
    column = [*map(operator.itemgetter(place), rows)]
    are_texts = all(issubclass(kind, str) for kind in {*map(type, column)})
    return are_texts and column.count(text) == len(column)


def _is_token(text: str) -> bool:
    return bool(_TOKEN.fullmatch(text)) and not os.path.exists(text)


def _shown(item: object, is_token: Callable[[str], bool]) -> object:
    if type(item) is not tuple or len(item) > LENGTH_MAX:
        return _scalar(item)
    parts = [*map(_scalar, item)]
    for place in range(1, len(parts)):  # the first is mostly the name of a sample
        if (
            type(part := parts[place]) is str
            and len(part) >= TOKEN_LENGTH_MIN
            and is_token(part)
        ):
            parts[place] = None
    return tuple(parts)


def _scalar(value: Any) -> object:  # noqa: ANN401 - any object
    if (kind := type(value)) is str:
        may_be_signed = "?" in value and "?" in value.partition("://")[2]
        return None if may_be_signed or len(value) > LENGTH_MAX else value
    if kind in NUMBERS:
        return value
    if kind.__module__ == "numpy" and getattr(value, "ndim", None) == 0:
        value = value.item() if value.dtype.kind in "biufcU" else None
        return _scalar(value) if type(value) is not kind else None  # a long double stays one
    if issubclass(kind, PurePath):
        return value.as_posix()
    is_date = issubclass(kind, datetime.date) and value == value  # unlike the NaT of pandas
    return value if is_date else None
