"""Decides what the cache may store of a map's items, among which there may be a token."""

from __future__ import annotations

import datetime
import functools
import os
import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import PurePath
from typing import Any

from parallelz.serialize.payload import SEEDED, Call

LENGTH_MAX = 200  # of a string or tuple

NUMBERS = frozenset([int, float, complex, bool, type(None)])

_TOKEN = re.compile(r"[\w.-]{20,}")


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
            parts = _parts_of(next(_items_of(calls)))[:LENGTH_MAX]
            self._texts = {k: each for k, each in enumerate(parts) if isinstance(each, str)}
        known_count = len(self._texts)
        self._texts = {
            place: text
            for place, text in self._texts.items()
            if all(_has_text(item, place, text) for item in _items_of(calls))
        }
        return len(self._texts) < known_count

    def hidden_in(self, items: Sequence[object]) -> list[object]:
        """Return items with None in the place of these texts."""
        places = self._texts or {}
        return [
            tuple([None if k in places else each for k, each in enumerate(item)])
            if type(item) is tuple
            else (None if 0 in places else item)
            for item in items
        ]


def shown_items(calls: Sequence[Call]) -> list[object]:
    """Return the item of each call, with None for all that is long or may be private."""
    items = [*_items_of(calls)]
    if NUMBERS.issuperset(map(type, items)):
        return items
    is_token = functools.cache(_is_token)
    return [_shown(item, is_token) for item in items]


def _items_of(calls: Sequence[Call]) -> Iterator[object]:
    """Yield the argument of each call, or the tuple of several; None if it has keywords."""
    for kind, args, keywords in calls:
        row = args[:-2] if kind & SEEDED else args
        yield None if keywords else row[0] if len(row) == 1 else row


def _parts_of(item: object) -> tuple[object, ...]:
    return item if type(item) is tuple else (item,)


def _has_text(item: object, place: int, text: str) -> bool:
    parts = _parts_of(item)
    return place < len(parts) and isinstance(parts[place], str) and parts[place] == text


def _is_token(text: str) -> bool:
    return bool(_TOKEN.fullmatch(text)) and not os.path.exists(text)


def _shown(item: object, is_token: Callable[[str], bool]) -> object:
    if type(item) is not tuple or len(item) > LENGTH_MAX:
        return _scalar(item)
    parts = [*map(_scalar, item)]
    for place in range(1, len(parts)):  # the first is mostly the name of a sample
        if type(part := parts[place]) is str and is_token(part):
            parts[place] = None
    return tuple(parts)


def _scalar(value: Any) -> object:  # noqa: ANN401 - any object
    kind = type(value)
    if kind.__module__ == "numpy" and getattr(value, "ndim", None) == 0:
        kind = type(value := value.item() if value.dtype.kind in "biufcU" else None)
    if kind in NUMBERS:
        return value
    if kind is str:
        may_be_signed = "?" in value and "?" in value.partition("://")[2]
        return None if may_be_signed or len(value) > LENGTH_MAX else value
    if issubclass(kind, PurePath):
        return value.as_posix()
    is_date = issubclass(kind, datetime.date) and value == value  # unlike the NaT of pandas
    return value if is_date else None
