"""Remembers which files went into the `cached_property` of an object inside a container.

Only the first use of ``stations[k].rate`` reads its file, and later ones cause no event. So the
file counts for each later task that can reach the object, through its function or its item.
An object that a task has made for itself concerns no other task.

No property is ever cleared, because a task may have edited its value. If a running worker has
one whose file has changed since, its results are not stored.
"""

from __future__ import annotations

import dataclasses
import gc
import itertools
import sys
import weakref
from collections import deque
from collections.abc import Callable, Container, Iterable
from functools import partial
from types import MethodType, SimpleNamespace
from typing import Any

from parallelz.cache.watching.file_events import Files
from parallelz.serialize.fingerprints.uses import State, Use
from parallelz.serialize.modules.user_modules import is_own
from parallelz.serialize.reducers.decorated import CACHED

SEARCHED_MAX = 1_000_000  # objects behind a function's variables, which are searched once
SEARCHED_AGAIN_MAX = 10_000  # objects in an item or a memo, which are searched for each task
KEPT_MIN = 4  # objects whose files count, however many they have read

_HOLDERS = (dict, list, tuple, set, frozenset, deque, SimpleNamespace, partial, MethodType)


@dataclasses.dataclass
class _Filled:
    """The properties of one object that have read files."""

    owner: Callable[[], object]  # a weak reference, if the object allows one
    files: dict[Use, State] = dataclasses.field(default_factory=dict)
    names: set[str] = dataclasses.field(default_factory=set)
    load_count: int = 0  # of the files that its task has read through shared properties

    def is_empty(self) -> bool:
        return self.names.isdisjoint(getattr(self.owner(), "__dict__", ()))


_of_worker: dict[int, _Filled] = {}


class FilledProperties:
    """The files behind the properties that the tasks of one function may find filled.

    Parameters
    ----------
    parts
        Yields the data behind the function's variables; see `parts_behind`.
    memories
        The labels of those parts that tasks may fill.
    is_worker
        A worker's objects may outlast a map. The program's are in the next map's key.

    Attributes
    ----------
    function
        What tasks call, which may hold data itself, as a bound method does.
    """

    def __init__(
        self,
        parts: Callable[[], Iterable[tuple[str, str, object]]],
        memories: Container[str],
        *,
        is_worker: bool,
    ) -> None:
        self.function: object = None
        self._parts, self._memories, self._is_worker = parts, memories, is_worker
        self._filled = _of_worker if is_worker else {}  # by the ids of their objects
        self._shared: dict[int, _Filled] = {}  # those that the function itself reaches
        self._reached: dict[int, object] | None = None
        self._searched_modules = {*sys.modules}  # the key covers what is used of these

    def __bool__(self) -> bool:
        return bool(self._filled)

    def forget_outdated(self, count_max: int) -> dict[Use, State]:
        """Stop following objects that the user's code has emptied, or that are too many.

        Call this before a task. Return the files that no longer count for later tasks.
        """
        if self._filled and self._reached is None:
            self._share([*self._filled])
        files = self.files_behind(())
        # One property may have used another, so they are empty only together.
        if not (self._is_worker and all(each.is_empty() for each in self._shared.values())):
            return self._forget_oldest(count_max) if len(files) > count_max else {}
        for key in self._shared:
            self._filled.pop(key, None)
        self._shared.clear()
        return files

    def _forget_oldest(self, count_max: int) -> dict[Use, State]:
        """Stop following the oldest objects until few files are left; return their files."""
        # Tasks that each draw from a large cohort depend on all its files.
        count_max = max(count_max, *(2 * each.load_count for each in self._shared.values()))
        newer: set[Use] = set()
        forgotten: dict[Use, State] = {}
        for place, (key, each) in enumerate([*reversed(self._shared.items())]):
            newer.update(each.files)
            if place >= KEPT_MIN and len(newer) > count_max:
                forgotten |= self._shared.pop(key).files
                if not self._is_worker:  # a worker's next map compares its files again
                    self._filled.pop(key, None)
        return forgotten

    def note(self, record: Files, followed: Iterable[tuple[int, str]]) -> None:
        """Note the properties that a task has filled so far.

        `followed` has the id of the ``__dict__`` and the name of those that need no note.
        """
        if not (properties := record.properties.copy()):  # other threads may add to it
            return
        skipped = {*followed}
        loaded = []
        for (key, name), (owner, uses) in properties.items():
            if (id(vars(owner)), name) not in skipped:
                filled = self._filled.get(key) or self._add(owner)
                loaded.append(filled)
                filled.names.add(name)
                read = (use for use in uses.copy() if use[1] not in record.written)
                filled.files |= {use: record.before[use] for use in read}
        self._share([key for key, _ in properties])
        shared = (uses for (key, _), (_, uses) in properties.items() if key in self._shared)
        count = len({use for uses in shared for use in uses.copy()})
        for filled in loaded:
            filled.load_count = count

    def files_behind(self, arguments: Iterable[object]) -> dict[Use, State]:
        """Return the files on which a task with these arguments may depend."""
        found = [*self._shared.values()]
        if self._filled:
            found += filter(None, map(self._filled.get, _own_in(arguments, SEARCHED_AGAIN_MAX)))
        return {use: state for each in found for use, state in each.files.items()}

    def _add(self, owner: object) -> _Filled:
        key, filled = id(owner), self._filled
        try:
            new = _Filled(weakref.ref(owner, lambda _: filled.pop(key, None)))
        except TypeError:  # as for a subclass of tuple
            new = _Filled(lambda: owner)
        filled[key] = new
        return new

    def _share(self, keys: list[int]) -> None:
        if self._reached is None:
            values = [self.function, *(value for _, _, value in self._parts())]
            self._reached = _own_in(values, SEARCHED_MAX)
        if len(sys.modules) != len(self._searched_modules):  # a task has imported some
            late = [
                sys.modules.get(k) for k in {*sys.modules} - self._searched_modules if is_own(k)
            ]
            self._reached |= _own_in((getattr(k, "__dict__", None) for k in late), SEARCHED_MAX)
            self._searched_modules = {*sys.modules}
        kept: Container[int] = ()
        if any(key not in self._reached for key in keys):  # a task may have added it to a memo
            memos = (value for label, _, value in self._parts() if label in self._memories)
            kept = _own_in(memos, SEARCHED_AGAIN_MAX)
        for key in keys:
            if (key in self._reached or key in kept) and (filled := self._filled.get(key)):
                self._shared[key] = filled


def _own_in(values: Iterable[object], count_max: int) -> dict[int, object]:
    """Return the objects of the user's classes among and inside `values`, by their ids."""
    waiting: list[Any] = [*values]
    seen, found, own_kinds = set(), {}, dict[type, bool]()
    for value in waiting:  # it grows meanwhile
        if id(value) in seen:
            continue
        seen.add(id(value))
        if (kind := type(value)) not in own_kinds:
            own_kinds[kind] = is_own(kind.__module__) and not issubclass(kind, type)
        if own_kinds[kind]:
            found[id(value)] = value
        if own_kinds[kind] or kind is CACHED or issubclass(kind, _HOLDERS):
            inner = filter(_may_hold, gc.get_referents(value))
            waiting += itertools.islice(inner, max(count_max - len(waiting), 0))
    return found


def _may_hold(value: object) -> bool:
    return type(value) not in (int, float, str)
