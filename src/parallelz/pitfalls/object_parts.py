"""Reads a sample of what the user's objects hold, without running their code."""

from __future__ import annotations

import contextlib
from itertools import islice
from types import FunctionType, MemberDescriptorType, ModuleType
from typing import Any

OBJECTS_MAX = 2000  # that are searched for one map
_ITEMS_MAX = 20  # that are read from one container
_KEYS_MAX = 100  # a dict with more holds data, not settings


def attributes_of(value: object) -> dict[str, object]:
    """Return an object's attributes, or a dict's named items."""
    if type(value) is dict:
        items = list(value.items()) if len(value) <= _KEYS_MAX else ()
        return {key: item for key, item in items if type(key) is str and not _is_plain(item)}
    if issubclass(type(value), type | ModuleType | FunctionType):
        return {}
    found: dict[str, object] = {}
    for members in map(vars, type(value).__mro__[:-1]):
        if type(fields := members.get("_fields")) is tuple and issubclass(type(value), tuple):
            found.update(zip(map(str, fields), tuple.__iter__(value), strict=False))  # type: ignore[arg-type]
        for name, member in members.items() if "__slots__" in members else ():
            if type(member) is MemberDescriptorType:
                with contextlib.suppress(AttributeError):  # it is not set
                    found[name] = member.__get__(value)
    try:
        attributes = object.__getattribute__(value, "__dict__")
    except AttributeError:
        return found
    return found | attributes if type(attributes) is dict else found


def _is_plain(value: object) -> bool:
    return value is None or type(value) in (bool, int, float, str)


def items_of(value: Any) -> list[object]:  # noqa: ANN401 - any object
    """Return the first items of a container, or values of a dict."""
    if issubclass(type(value), dict):
        return [*islice(dict.values(value), _ITEMS_MAX)]
    return [*islice(value, _ITEMS_MAX)] if type(value) in (list, tuple, set, frozenset) else []
