"""What a task has read, and which of that has gone into a memory."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Collection, Iterable
from types import CodeType
from typing import Any

from parallelz.cache.watching.file_events import Files
from parallelz.cache.watching.variable_events import Variables
from parallelz.serialize.fingerprints.uses import State, Use, normal
from parallelz.serialize.reducers.decorated import CACHED


@dataclasses.dataclass(eq=False)
class Task:
    """What an `Observer` knows of one task."""

    files: Files
    texts: list[str]  # in its arguments
    hits: dict[str, int]  # of each memoized function, before the task
    misses: dict[str, int]  # likewise
    inherited: dict[Use, State] = dataclasses.field(default_factory=dict)  # through memories
    variables: Variables | None = None  # only if the function names the environment
    arguments: Collection[object] = ()

    def has_read(self) -> bool:
        """Return whether the user's code has read a file or a variable of the environment."""
        return bool(self.files.readers or (self.variables and self.variables.readers))


_Reads = tuple[dict[Use, set[CodeType]], dict[Use, State], Collection[str]]
"""Of one task: the code that has read each input, their states, and the names of outputs."""


def read_count(files: Files) -> int:
    return len({name for _, name in files.readers.copy()})


def files_loaded(records: Collection[Files], name: str, memory: object) -> dict[Use, State]:
    """Return the files that these tasks have read to fill a memory.

    `memory` is a memoized function or a variable's value, and `name` is its name. If no code
    that uses the variable has read any, all of them count.
    """
    return _loaded([(k.readers, k.before, k.written) for k in records], name, memory)


def without_named(files: dict[Use, State], tasks: Iterable[Task]) -> dict[Use, State]:
    """Leave out the files of these tasks' items, which count for each item that names them.

    Tasks may each read their item's file, and fill a memo of word stems.
    """
    named = {normal(text) for each in tasks for text in each.texts}
    return {use: state for use, state in files.items() if use[1] not in named}


def variables_loaded(
    records: Iterable[Variables], name: str, memory: object
) -> dict[Use, State]:
    """Like `files_loaded`, for the variables of the environment."""
    return _loaded([(k.readers, k.states, ()) for k in records], name, memory)


def lasting_databases(records: Iterable[Files]) -> dict[Use, State]:
    """Return the databases of SQLAlchemy, whose engines connect later, and stay connected."""
    if "sqlalchemy" not in sys.modules:
        return {}
    return {
        use: state
        for files in records
        for use, state in files.before.copy().items()
        if use[1] in files.databases
    }


def _loaded(records: list[_Reads], name: str, memory: Any) -> dict[Use, State]:  # noqa: ANN401
    def fills(code: CodeType) -> bool:
        if type(memory) is CACHED:
            return code is getattr(memory.__wrapped__, "__code__", code)
        return name in (*code.co_names, code.co_name)

    read = [
        (use, states[use], codes.copy(), use[1] in written)  # other threads may add to them
        for readers, states, written in records
        for use, codes in readers.copy().items()
    ]
    found = [each for each in read if any(map(fills, each[2]))]
    if not found and type(memory) is not CACHED:
        found = read
    return {use: state for use, state, _, is_written in found if not is_written}
