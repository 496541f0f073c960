"""Refuses a map whose workers have ended with data that belongs in a file of the program.

After a loop, the program would save such data when it commits or closes the file. Each worker
looks for it at its end, and leaves a mark in memory that it shares with the program.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from typing import Any

from parallelz.system.output.warn_user import is_accepted, refuse
from parallelz.system.unsharing.descriptors import WRITING_ADVICE, OpenDescriptor
from parallelz.system.unsharing.marks import shared_numbers

_BY_LAST_TASK, _BUFFERED, _UNCOMMITTED = 1, 2, 3  # the higher mark stays

# They begin like the warnings that guess at the same loss, so that one filter covers both.
_TEXTS = {
    _BUFFERED: (
        "tasks write to the file {!r}, which your program has open. Their data is lost, because"
        f" it has stayed in a worker's copy of the writing object. {WRITING_ADVICE}"
    ),
    _UNCOMMITTED: (
        "a task has changed an SQLite database without a commit, so its changes to {!r} are"
        f" lost. {WRITING_ADVICE}, or commit in the function"
    ),
}
_TEXTS[_BY_LAST_TASK] = _TEXTS[_UNCOMMITTED]


class LostWrites:
    """Records which of the program's files have lost data; create it before the fork.

    Attributes
    ----------
    is_loop_left
        Whether the user has left the loop over an `imap`, which interrupts the running tasks.
        A transaction that only such a task has used is then meant to be rolled back.
    """

    def __init__(self, files: Iterable[OpenDescriptor]) -> None:
        self._files = [each for each in files if each.is_regular and each.is_writable]
        self._marks = shared_numbers(len(self._files)) if self._files else memoryview(b"")
        self.is_loop_left = False

    def note_buffered(self, file: OpenDescriptor) -> None:
        self._mark(file.status, _BUFFERED)

    def note_transaction(
        self,
        database: Any,  # noqa: ANN401 - of sqlite3
        *,
        is_inherited: bool,
        is_of_last_task: bool,
    ) -> None:
        """Mark the files that the open transaction of an SQLite connection writes.

        Tables in memory and temporary ones have no file, and are often scratch space. If the
        transaction `is_inherited` from the program, tasks may have changed only such tables.
        """
        cursor = database.cursor()
        cursor.row_factory = None
        rows = cursor.execute("PRAGMA database_list").fetchall()
        paths = [path for _, name, path in rows if _is_written(database, os.fsdecode(name))]
        if all(paths) or not is_inherited:
            for path in filter(None, paths):
                with contextlib.suppress(OSError):  # it has been deleted
                    self._mark(
                        os.stat(path), _BY_LAST_TASK if is_of_last_task else _UNCOMMITTED
                    )

    def _mark(self, status: os.stat_result, kind: int) -> None:
        for index, each in enumerate(self._files):
            if os.path.samestat(each.status, status) and kind > self._marks[index]:
                self._marks[index] = kind

    def check(self) -> None:
        """Raise UnsafeMap if data was lost; in the program, after its workers have ended."""
        for file, kind in zip(self._files, self._marks, strict=True):
            if kind == _BY_LAST_TASK and self.is_loop_left:
                continue
            if kind and not is_accepted(text := _TEXTS[kind].format(file.path)):
                refuse(text)


def _is_written(database: Any, name: str) -> bool:  # noqa: ANN401 - of sqlite3
    """Return whether a connection has begun to write to its database `name`.

    Python lacks ``sqlite3_txn_state``. But a backup reports "busy" in that state.
    """
    import sqlite3  # the program has imported it

    statuses = []

    def stop(status: int, *_page_counts: int) -> None:
        statuses.append(status)
        raise InterruptedError

    with contextlib.closing(sqlite3.connect("")) as copy, contextlib.suppress(InterruptedError):
        database.backup(copy, pages=1, progress=stop, name=name)
    return statuses == [sqlite3.SQLITE_BUSY]
