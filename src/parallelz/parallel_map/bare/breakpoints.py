"""Stops the task of a bare fork in pdb, on the terminal of its program.

A map whose own code names `breakpoint` runs on a cluster. This is for the code of libraries.
"""

from __future__ import annotations

import pdb
import time
from types import FrameType
from typing import Any

from parallelz.parallel_map.bare.board import IS_DEBUGGED
from parallelz.parallel_map.bare.records import RecordWriter
from parallelz.system.processes.fork_links import set_lock
from parallelz.system.python.lending import lenders

CLEARING_S = 0.2  # for the program to show the output so far, and to take away its bar


def stop_at(
    frame: FrameType,
    terminal: int | None,
    lock: int,
    row: Any,  # noqa: ANN401 - of the board
    writer: RecordWriter,
) -> None:
    """Stop a task at `frame` in pdb, as soon as no other worker's debugger uses the terminal.

    `terminal` is the descriptor of the program's terminal; with None, the task goes on.
    Debuggers take turns by locking the file `lock`.
    """
    if terminal is None or not lenders:
        code = frame.f_code
        writer.tell("breakpoint", f"{code.co_name} ({code.co_filename}, line {frame.f_lineno})")
        return
    if not _debuggers:
        _debuggers.append(_TerminalDebugger(terminal, lock, row, writer))
        lenders[0].after_each_task(_debuggers[0].end_task)
    _debuggers[0].set_trace(frame)


class _TerminalDebugger(pdb.Pdb):
    """A pdb that locks the terminal, so that only one worker at a time shows a prompt.

    It holds the lock from its first prompt until the user continues, or the task ends.
    """

    def __init__(self, terminal: int, lock: int, row: Any, writer: RecordWriter) -> None:  # noqa: ANN401
        keys = open(terminal, closefd=False)  # noqa: SIM115 - both last as long as the worker
        screen = open(terminal, "w", buffering=1, closefd=False)  # noqa: SIM115
        super().__init__(stdin=keys, stdout=screen, skip=["parallelz.*"], nosigint=True)
        self._lock, self._row, self._writer = lock, row, writer

    def interaction(self, *args: Any, **kwargs: Any) -> None:  # noqa: ANN401 - those of pdb
        if not self._row[IS_DEBUGGED]:
            set_lock(self._lock, is_held=True)
            self._row[IS_DEBUGGED] = True
            self._writer.wake_program()
            time.sleep(CLEARING_S)
        super().interaction(*args, **kwargs)

    def set_continue(self) -> None:
        super().set_continue()
        self._leave_terminal()

    def end_task(self) -> None:
        if self._row[IS_DEBUGGED]:
            self.set_continue()

    def _leave_terminal(self) -> None:
        self._row[IS_DEBUGGED] = False
        set_lock(self._lock, is_held=False)


_debuggers: list[_TerminalDebugger] = []
