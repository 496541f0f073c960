"""Lists what a variable holds, so that a later list shows what tasks have added or dropped.

Each entry gets a *mark*: the hash of a number or text, or the id of an object. Marks keep
nothing alive, because a task may drop one model to have room for the next. This runs between
tasks, so it reads a whole level at once with built-in loops.
"""

from __future__ import annotations

import contextlib
import gc
import threading
from bisect import bisect
from collections import deque
from collections.abc import Callable
from itertools import accumulate, chain, compress
from operator import not_
from types import SimpleNamespace, WrapperDescriptorType
from typing import Any, NamedTuple

from parallelz.serialize.modules.user_modules import is_own
from parallelz.system.imports.places import ATOMS
from parallelz.system.python.named_classes import imported

SEARCHED_MAX = 5000
"""References behind one variable. Of the containers that do not fit, only the lengths count."""

_CONTAINERS = (dict, list, tuple, set, frozenset, deque)


class Marks(NamedTuple):
    """What one variable holds."""

    atoms: list[int]  # the hashes of numbers and texts
    objects: list[int]  # the ids of all else, except for tuples
    length: int  # of a list; 0 for any other value
    is_whole: bool


def marks_of(value: object, seen: set[int]) -> Marks:
    """Return the marks of a value. It enters no id in `seen`, and adds those that it enters."""
    atoms: list[int] = []
    objects: list[int] = []
    level: list[Any] = [value]
    room, is_whole = SEARCHED_MAX, True
    while level:
        kinds = [*map(type, level)]
        atom_kinds = {*filter(_is_atom, {*kinds})}
        are_atoms = [*map(atom_kinds.__contains__, kinds)]
        atoms += map(hash, compress(level, are_atoms))
        if all(are_atoms):
            break
        others = [*compress(level, map(not_, are_atoms))]
        objects += map(id, _those(others, lambda kind: kind is not tuple))
        holders = _unseen(_those(others, _is_holder), seen)
        if sum(map(len, containers := _those(holders, _is_container))) > room:
            large = _largest(containers, room)
            atoms += (hash((key, len(each))) for key, each in large.items())
            holders, is_whole = [each for each in holders if id(each) not in large], False
        if room < 0:
            is_whole = False
            break
        level = _inside(holders)
        room -= len(level)
    return Marks(atoms, objects, len(value) if type(value) is list else 0, is_whole)


def _those(values: list[Any], is_wanted: Callable[[type], bool]) -> list[Any]:
    wanted = {*filter(is_wanted, {*map(type, values)})}
    return [*compress(values, map(wanted.__contains__, map(type, values)))] if wanted else []


def _unseen(values: list[Any], seen: set[int]) -> list[Any]:
    by_id = dict(zip(map(id, values), values, strict=True))
    for key in seen.intersection(by_id):
        del by_id[key]
    seen.update(by_id)
    return [*by_id.values()]


def _largest(containers: list[Any], room: int) -> dict[int, Any]:
    """Return, by id, the containers that must be left out so that the others fit."""
    containers = sorted(containers, key=len)
    large = containers[bisect([*accumulate(map(len, containers))], room) :]
    return dict(zip(map(id, large), large, strict=True))


def _inside(holders: list[Any]) -> list[Any]:
    # Python makes an object's dict when it is first asked for, which would look like a load.
    for each in _those(holders, _has_attributes):
        with contextlib.suppress(Exception):  # a proxy may define it as a property
            object.__getattribute__(each, "__dict__")
    # The collector skips the keys of a dict if they are all strings.
    keys = map(list, map(dict.keys, _those(holders, lambda kind: issubclass(kind, dict))))
    return [*gc.get_referents(*holders), *chain.from_iterable(keys)]


def _is_atom(kind: type) -> bool:
    if kind in ATOMS:
        return True
    # A `timedelta64` without a unit has no hash.
    return issubclass(kind, imported("numpy.number")) and kind.__name__ != "timedelta64"


def _is_container(kind: Any) -> bool:  # noqa: ANN401 - any class
    return issubclass(kind, _CONTAINERS) and type(kind.__len__) is WrapperDescriptorType


def _has_attributes(kind: type) -> bool:
    return bool(kind.__dictoffset__) and not issubclass(kind, threading.local)


def _is_holder(kind: type) -> bool:
    if issubclass(kind, (*_CONTAINERS, SimpleNamespace, threading.local)):
        return True
    return is_own(kind.__module__) and not issubclass(kind, type)
