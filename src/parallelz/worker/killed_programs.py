"""Notices when the kernel kills a program of a task for lack of memory."""

from __future__ import annotations

import functools
import subprocess
from typing import Any

from parallelz.options.values import size_text
from parallelz.protocol.task_notices import MEMORY_REMEDY
from parallelz.system.memory.limits import (
    OOM_STATUSES,
    OomCounter,
    largest_child_bytes,
    usable_memory_bytes,
)
from parallelz.system.python import internals


class KilledPrograms:
    """Notices if the kernel kills a task's subprocess for lack of memory.

    The task's error can then say so, although the task itself sees only an exit status.

    Attributes
    ----------
    has_any
        Whether one was killed. The caller resets it.
    """

    def __init__(self) -> None:
        self.has_any = False
        self._nbytes = 0

    @functools.cached_property
    def _counter(self) -> OomCounter:
        return OomCounter()

    def install(self) -> None:
        """Start checking the exit status of each subprocess for a kill for lack of memory.

        The task's exception cannot tell that, because tasks raise all kinds of errors about a
        status, or none.
        """
        if OOM_STATUSES:
            internals.call_after_programs(self._note_end)

    def _note_end(self, program: subprocess.Popen[Any]) -> None:
        if program.returncode in OOM_STATUSES:
            self._note_kill(program)

    def note_start(self, program: object) -> None:
        """Record the count of out-of-memory kills and the peak size of children so far.

        Call this before a subprocess starts, so that the figures can be compared at its end.
        """
        if OOM_STATUSES:
            vars(program)["_memory_before"] = self._counter.read(), largest_child_bytes()

    def _note_kill(self, program: object) -> None:
        before = vars(program).get("_memory_before")
        if before is not None and self._counter.read() > before[0]:
            largest = largest_child_bytes()
            self.has_any, self._nbytes = True, largest if largest > before[1] else 0

    def size(self, sampled_bytes: int) -> int:
        """Return how many bytes the killed subprocess had reached.

        The system only remembers the peak of the largest child ever. If that was another one,
        return `sampled_bytes`, the engine's own measurement.
        """
        return self._nbytes or sampled_bytes or 1

    def explanation(self, sampled_bytes: int) -> str:
        """Return a note for the task's error: that its subprocess ran out of memory."""
        return (
            "The kernel killed a program of this task, because the system ran out of memory."
            f" It had reached at least {size_text(self.size(sampled_bytes))}, and the limit for"
            f" all processes is {size_text(usable_memory_bytes())}. {MEMORY_REMEDY}. If it is"
            " killed alone, it is too large."
        )
