"""The meaning of queries in Python, against which the SQL of the stores is checked."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Mapping
from typing import assert_never

import msgspec

from parallelz.protocol.tags import TagValue, is_tag, name_of
from parallelz.store.query import Compare, Condition, Every, Not, Some

TaskRecord = Mapping[str, object]
Predicate = Callable[[TaskRecord], bool]

_ORDERINGS = {"$lt": operator.lt, "$lte": operator.le, "$gt": operator.gt, "$gte": operator.ge}


def predicate(condition: Condition) -> Predicate:
    """Return a function that checks whether a task, as a mapping of all `KEYS`, matches."""
    match condition:
        case Compare():
            return _compare(condition)
        case Not(part):
            holds = predicate(part)
            return lambda task: not holds(task)
        case Every(parts):
            tests = [predicate(part) for part in parts]
            return lambda task: all(test(task) for test in tests)
        case Some(parts):
            tests = [predicate(part) for part in parts]
            return lambda task: any(test(task) for test in tests)
        case _:
            assert_never(condition)


def _compare(condition: Compare) -> Predicate:
    key, name, value = condition
    read = _reader(key)
    if name == "$eq":
        return lambda task: bool(read(task) == value)
    if name == "$in":
        assert isinstance(value, tuple)
        values = frozenset(value)
        return lambda task: read(task) in values
    is_text = isinstance(value, str)
    test = _is_found if name == "$regex" else _ORDERINGS[name]

    def holds(task: TaskRecord) -> bool:
        actual = read(task)
        # A tag may be a string or a number, and these cannot be ordered.
        return isinstance(actual, str) is is_text and actual is not None and test(actual, value)

    return holds


def _is_found(text: object, pattern: object) -> bool:
    return re.search(str(pattern), str(text)) is not None


def _reader(key: str) -> Callable[[TaskRecord], object]:
    if not is_tag(key):
        return operator.itemgetter(key)
    name = name_of(key)
    return lambda task: value_of(task["tags"], name)


def value_of(data: object, name: str) -> TagValue | None:
    """Return the value of a tag from what `packed` returned; None: there is no such tag."""
    if not isinstance(data, bytes):
        return None
    tags: dict[str, TagValue] = msgspec.json.decode(data)
    return tags.get(name)
