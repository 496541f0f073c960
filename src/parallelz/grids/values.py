"""Decides which values an axis may have, and how rows and seeds show them.

A value needs a form that is the same in every program, because the random numbers follow from
it. Whatever is accepted here must stay accepted, so a doubtful value is refused.
"""

from __future__ import annotations

import datetime
import enum
import sys
from collections.abc import Collection
from pathlib import PurePath
from types import ModuleType
from typing import Any

from parallelz.structures.dicts import DICTS

SIMPLE_TYPES = frozenset([type(None), bool, int, float, str])
_DATA_MODULES = ("builtins", "datetime", "numpy", "pathlib")


def without_numpy(value: Any) -> object:  # noqa: ANN401 - any object
    """Return a value with Python's numbers, bools and strings in the place of numpy's."""
    kind = type(value)
    if kind in (tuple, list):
        return kind(map(without_numpy, value))
    if kind in DICTS:
        return kind({without_numpy(name): without_numpy(k) for name, k in value.items()})
    numpy = sys.modules.get("numpy")
    is_scalar = numpy is not None and isinstance(value, numpy.generic)
    return value.item() if is_scalar and value.dtype.kind in "biufU" else value


def may_have_own_code(values: Collection[Any]) -> bool:
    """Return whether any of these values is or holds more than data."""
    if SIMPLE_TYPES.issuperset(map(type, values)):
        return False
    for value in {id(each): each for each in values}.values():
        if (kind := type(value)) in (tuple, list) or kind in DICTS:
            if may_have_own_code(value.values() if kind in DICTS else value):
                return True
        elif callable(value) or kind.__module__.partition(".")[0] not in _DATA_MODULES:
            return True
    return False


def shown_as(value: Any) -> object:  # noqa: ANN401 - any object
    """Return what a row has for a value; raise TypeError or ValueError with the objection."""
    kind = type(value)
    if kind in SIMPLE_TYPES or isinstance(value, datetime.date):
        if value != value:  # also the NaT of pandas
            raise ValueError("it equals no value, not even itself. Use None")
        return value
    if kind in (tuple, list):
        return tuple(map(shown_as, value))
    if kind in DICTS and all(type(name) is str for name in value):
        return {name: shown_as(each) for name, each in value.items()}
    if isinstance(value, enum.Enum) and value.name:
        return value.name
    if isinstance(value, PurePath):
        return value.as_posix()
    if _is_named_code(value):
        return value.__name__
    raise TypeError(
        "it has no name that is the same in every run. Name the objects of an axis with a dict,"
        ' as in {"small": small, "large": large}'
    )


def has_absolute_path(value: Any) -> bool:  # noqa: ANN401 - any object
    if type(value) in (tuple, list, *DICTS):
        return any(map(has_absolute_path, value.values() if type(value) in DICTS else value))
    return isinstance(value, PurePath) and value.is_absolute()


def _is_named_code(value: object) -> bool:
    """Return whether a value is a function or class. A method's name hides its object."""
    is_method = not isinstance(getattr(value, "__self__", None), ModuleType | type | None)
    name = getattr(value, "__name__", None)
    return callable(value) and not is_method and type(name) is str and name.isidentifier()
