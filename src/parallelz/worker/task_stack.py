"""Picks the calls of a task from the stack of an engine or of a bare fork."""

from __future__ import annotations

import linecache
import re
import sys
from collections.abc import Collection, Sequence
from itertools import dropwhile
from pathlib import Path
from typing import NamedTuple

from parallelz.errors import PACKAGE_DIR

TEXT_LENGTH_MAX = 200

_SERIALIZE_DIR = str(Path(PACKAGE_DIR, "serialize"))
# These call us, load functions, or run their own threads.
_RUNNING_US = ("IPython", "cloudpickle", "zmq")
_IMPORTS = "<frozen importlib"  # Python leaves these calls out of tracebacks, too
_ESCAPE = re.compile(r"\\(x[0-9a-f]{2}|u[0-9a-f]{4}|U000[0-9a-f]{5})")
_CALL = re.compile(r'  File "(.*)", line (\d+) in (.*)')

StackEntry = tuple[str, int, str]
"""File, line and function of one call on a stack."""

TRANSFER: StackEntry = ("parallelz", 0, "<reads arguments or packs a result>")
"""The activity of a task whose data is being pickled or unpickled."""

COMPILED: StackEntry = ("parallelz", 0, "<in a compiled function, or between calls>")
"""Any other activity without a call of the task's own: compiled functions have no frames."""


class TaskRunner(NamedTuple):
    """The code of ours that calls tasks, by which a task's part of a stack is found."""

    files: Collection[str]
    transferring: Collection[str] = ()  # its functions that read arguments or pack a result


def calls_in_task(calls: Sequence[StackEntry], runner: TaskRunner) -> list[StackEntry]:
    """Return the part of the main thread's stack that belongs to the running task.

    That is what follows the first frame of the `runner`, without the frames of parallelz. The
    list is empty if no task is running.
    """
    rest = list(dropwhile(lambda call: call[0] not in runner.files, calls))
    if not rest:
        return []
    is_transfer = any(
        file.startswith(_SERIALIZE_DIR) or function.rpartition(".")[2] in runner.transferring
        for file, _, function in rest
    )
    return without_ours(rest) or [TRANSFER if is_transfer else COMPILED]


def without_ours(calls: Sequence[StackEntry]) -> list[StackEntry]:
    """Return a stack without the frames of parallelz and of Python's import system.

    Frames of IPython, cloudpickle and zmq are left out, too, if they are the outermost ones.
    """
    modules = filter(None, map(sys.modules.get, _RUNNING_US))
    outer = (PACKAGE_DIR, *(str(Path(module.__file__ or "").parent) for module in modules))
    rest = dropwhile(lambda call: call[0].startswith((*outer, _IMPORTS)), calls)
    return [call for call in rest if not call[0].startswith((PACKAGE_DIR, _IMPORTS))]


def calls_in_dump(text: bytes, runner: TaskRunner) -> list[StackEntry]:
    """Return the calls of the task in the output of `faulthandler` for the main thread."""
    calls = [
        (_unescaped(found[1]), int(found[2]), _unescaped(found[3]))
        for line in text.decode("ascii", "replace").splitlines()
        if (found := _CALL.fullmatch(line))
    ]
    calls.reverse()
    # The outermost calls of a deep stack are missing, and with them ours.
    return calls_in_task(calls, runner) or (calls if b"  ...\n" in text else [])


def _unescaped(name: str) -> str:
    """Decode the escapes that `faulthandler` writes for letters that are not ASCII."""
    return _ESCAPE.sub(lambda found: chr(int(found[0][2:], 16)), name)


def source_line(file: str, line: int) -> str:
    """Return the start of a line of code; "" if it is unknown."""
    return linecache.getline(file, line).strip()[:TEXT_LENGTH_MAX]
