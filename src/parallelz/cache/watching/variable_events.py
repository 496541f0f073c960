"""Notes the environment variables that a task reads, also by names such as ``f"MODEL_{name}"``.

Only the user's own code counts, and no copy of the whole environment. Otherwise each task that
starts a subprocess would depend on every variable.
"""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Collection, Iterator
from typing import Any

from parallelz.cache.watching.file_events import Files, records_of_thread
from parallelz.cache.watching.hooks import Hook, TemporaryHooks
from parallelz.serialize.fingerprints.live import may_be_secret
from parallelz.serialize.fingerprints.uses import MISSING, VARIABLE, State, Use
from parallelz.serialize.modules.files import is_own_file
from parallelz.serialize.modules.program_settings import is_of_engine

_set_by_tasks: dict[str, tuple[State, State]] = {}  # the states before they did, and after


def variables_read(files: Files, covered: Collection[str]) -> dict[Use, State]:
    """Return the variables on which a task's result depends; the key has those in `covered`."""
    return {
        (VARIABLE, name): state
        for name, state in files.variables.copy().items()  # other threads may add to them
        if state is not None and not is_of_engine(name)
        # A new secret changes nothing, and no digest of one may be stored.
        if (state[0] == MISSING if may_be_secret(name) else name not in covered)
    }


def _state_before_tasks(name: str, files: Files) -> State:
    """Return the state that the next run will find, in which no task has set the variable."""
    state = files.here.state((VARIABLE, name))
    before, after = _set_by_tasks.get(name, (state, state))
    return before if state == after else state


def _is_read_by_user() -> bool:
    frame = sys._getframe(2)
    while frame.f_back and frame.f_globals.get("__name__") in ("os", "collections.abc"):
        frame = frame.f_back
    is_script = frame.f_globals.get("__name__") == "__main__"
    return is_script or is_own_file(frame.f_code.co_filename)


@functools.cache
def _hooks() -> list[Hook]:
    kind: Any = type(os.environ)  # also that of `os.environb`
    get, put, names = kind.__getitem__, kind.__setitem__, kind.__iter__

    def get_noted(table: object, name: str) -> object:
        for files in records_of_thread() if table is os.environ and type(name) is str else ():
            if name in files.listed_variables:
                files.listed_variables.discard(name)
            elif name not in files.variables and _is_read_by_user():
                files.variables[name] = _state_before_tasks(name, files)
        return get(table, name)

    def put_noted(table: object, name: str, value: str) -> None:
        records = records_of_thread() if table is os.environ else []
        for files in records:
            files.variables.setdefault(name, None)
        before = _state_before_tasks(name, records[0]) if records else None
        put(table, name, value)
        if before is not None:
            _set_by_tasks[name] = before, records[0].here.state((VARIABLE, name))

    def names_noted(table: object) -> Iterator[str]:
        for files in records_of_thread() if table is os.environ else ():
            files.listed_variables = set(names(table))
        return iter(names(table))

    hooks = {"__getitem__": get_noted, "__setitem__": put_noted, "__iter__": names_noted}
    return [(kind, name, hook) for name, hook in hooks.items()]


variable_hooks = TemporaryHooks(_hooks)
