"""Notes the environment variables that a task reads, also by names like ``f"MODEL_{name}"``.

Only the user's own code counts, and no copy of the whole environment. Otherwise each task that
starts a subprocess would depend on every variable.
"""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Collection, Iterator
from types import CodeType, FrameType
from typing import Any

from parallelz.cache.watching.file_events import (
    READ_AT_IMPORT,
    Files,
    records_of_thread,
    stack_of_task,
)
from parallelz.cache.watching.hooks import Hook, TemporaryHooks
from parallelz.serialize.fingerprints.live import may_be_secret
from parallelz.serialize.fingerprints.uses import (
    EMPTY_TEXT,
    MISSING,
    VARIABLE,
    State,
    Surroundings,
    Use,
)
from parallelz.serialize.modules.files import is_own_frame
from parallelz.serialize.modules.program_settings import is_of_engine

_assigned: dict[tuple[bytes, str], tuple[State, State]] = {}
"""By a function's digest and a variable: its state before that function's tasks, and after."""


class Variables:
    """A record of the environment variables that one task reads between `start` and `stop`.

    `digest` is that of the cached function, whose key has the variables in `covered`.

    Attributes
    ----------
    states
        Of the variables on which the task's result depends.
    readers
        For each of these, the code objects of the user that were running when it was read.
    """

    def __init__(self, files: Files, digest: bytes, covered: Collection[str]) -> None:
        self._files, self._digest, self._covered = files, digest, covered
        self.states: dict[Use, State] = {}
        self.readers: dict[Use, set[CodeType]] = {}
        self._ignored: set[str] = set()
        self._listed: set[str] = set()  # the next read of each is taken for a copy

    def start(self) -> None:
        _watched[self._files] = self
        _variable_hooks.hold(self)

    def stop(self) -> None:
        del _watched[self._files]
        _variable_hooks.release(self)

    def note_read(self, name: str, frame: FrameType) -> None:
        if name in self._listed:
            self._listed.discard(name)
            return
        if name in self._ignored or not _is_of_user(frame):
            return
        if (use := (VARIABLE, name)) not in self.states:
            state = state_before_tasks(use, self._digest, self._files.here)
            if not self._counts(name, state):
                self._ignored.add(name)
                return
            self.states[use] = state
        for each in stack_of_task(frame, "") or ():
            self.readers.setdefault(use, set()).add(each.f_code)
            if each.f_code.co_name == "<module>":
                each.f_globals.setdefault(READ_AT_IMPORT, {})[use] = self.states[use]

    def note_listing(self, names: Iterator[str]) -> None:
        self._listed = {*names}

    def before_assignment(self, name: str) -> State:
        if (VARIABLE, name) not in self.states:
            self._ignored.add(name)  # the task will read its own value
        return state_before_tasks((VARIABLE, name), self._digest, self._files.here)

    def after_assignment(self, name: str, before: State) -> None:
        _assigned[self._digest, name] = before, self._files.here.state((VARIABLE, name))

    def _counts(self, name: str, state: State) -> bool:
        if is_of_engine(name):
            return False
        if may_be_secret(name):  # a new one changes nothing, and no digest of it may be stored
            return state[0] in (MISSING, EMPTY_TEXT)
        return name not in self._covered


_watched: dict[Files, Variables] = {}


def state_before_tasks(use: Use, digest: bytes, here: Surroundings) -> State:
    """Return a variable's state as the next run finds it, before this function has set it."""
    state = here.state(use)
    before, after = _assigned.get((digest, use[1]), (state, state))
    return before if state == after else state


def _is_of_user(frame: FrameType) -> bool:
    while frame.f_back and frame.f_globals.get("__name__") in ("os", "collections.abc"):
        frame = frame.f_back
    return is_own_frame(frame)


def _records_for(table: object, name: object = "") -> list[Variables]:
    if table is not os.environ or type(name) is not str:  # `os.environb` has the same class
        return []
    return [*filter(None, map(_watched.get, records_of_thread()))]


@functools.cache
def _hooks() -> list[Hook]:
    kind: Any = type(os.environ)
    get, put, names = kind.__getitem__, kind.__setitem__, kind.__iter__

    def get_noted(table: object, name: str) -> object:
        for record in _records_for(table, name):
            record.note_read(name, sys._getframe(1))
        return get(table, name)

    def put_noted(table: object, name: str, value: str) -> None:
        earlier = {each: each.before_assignment(name) for each in _records_for(table, name)}
        put(table, name, value)
        for record, before in earlier.items():
            record.after_assignment(name, before)

    def names_noted(table: object) -> object:
        for record in _records_for(table):
            record.note_listing(names(table))
        return names(table)

    hooks = {"__getitem__": get_noted, "__setitem__": put_noted, "__iter__": names_noted}
    return [(kind, name, hook) for name, hook in hooks.items()]


_variable_hooks = TemporaryHooks(_hooks)
