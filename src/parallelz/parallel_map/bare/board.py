"""The memory that a program shares with its bare forks: who runs what, and plain numbers."""

from __future__ import annotations

import mmap
import sys
from collections import deque
from itertools import compress
from typing import Any

from parallelz.serialize.reducers.table import serializers

UNFINISHED, RECORDED, FIRST_NUMBER = range(3)
"""The states of a task. From `FIRST_NUMBER` on, a state also says which type its number has."""

TASK, STARTED_S, BUSY_S, PID, IS_DEBUGGED = range(5)
"""The fields of a worker's row: its latest task, when that started (`time.monotonic`), how long
the worker had run tasks when it found no more, its pid, and whether it has the terminal."""

NO_TASK = -1

_ROW_LENGTH = 16  # so that no two workers write to the same line of the processor's cache
_CELL_BYTES = 8


class Board:
    """The state of each task and worker. Create it before the fork.

    Attributes
    ----------
    states
        One for each task. A worker sets it after it has stored the result.
    is_stopped
        Its only item is true once no further task may start.
    cells
        By the type of a result: its state, and where it is stored under the number of its task.
    """

    def __init__(self, task_count: int, worker_count: int) -> None:
        self.states = shared_bytes(task_count)
        self.is_stopped = shared_bytes(1)
        self._rows = shared_bytes(worker_count * _ROW_LENGTH * _CELL_BYTES).cast("d")
        numbers = shared_bytes(task_count * _CELL_BYTES)
        self.cells: dict[type, tuple[int, Any]] = {
            kind: (state, numbers.cast(code))
            for state, (kind, code) in enumerate(_number_codes().items(), FIRST_NUMBER)
            if kind not in serializers
        }

    def row_of(self, worker: int) -> Any:  # noqa: ANN401 - a view of floats
        """Return the fields of a worker."""
        return self._rows[worker * _ROW_LENGTH : (worker + 1) * _ROW_LENGTH]

    def copy_numbers(self, states: bytes, values: list[object]) -> None:
        """Put the numbers of the tasks that have these states into their places in a list."""
        for kind, (state, cells) in self.cells.items():
            if state in states:
                is_of_kind = states.translate(bytes(state) + b"\1" + bytes(255 - state))
                numbers = map(kind, compress(cells, is_of_kind))
                tasks = compress(range(len(states)), is_of_kind)
                deque(map(values.__setitem__, tasks, numbers), maxlen=0)


def shared_bytes(nbytes: int) -> memoryview:
    """Return zeros that this process shares with its later forks."""
    return memoryview(mmap.mmap(-1, nbytes))


def _number_codes() -> dict[type, Any]:
    """Return the types whose values survive a cell, with the codes of `memoryview.cast`."""
    codes: dict[type, str] = {float: "d", int: "q", bool: "q"}
    if hasattr(numpy := sys.modules.get("numpy"), "float64"):
        codes |= {getattr(numpy, name): "d" for name in ("float64", "float32", "bool_")}
        codes |= {getattr(numpy, name): "q" for name in ("int64", "int32")}
    return codes
