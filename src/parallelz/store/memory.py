"""An SQLite store in memory, which evicts the oldest tasks when it is full.

It keeps nothing at exit. It never exceeds its limits: if all tasks are pending, it forgets
pending ones.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from pathlib import Path

from parallelz.options.history import HistoryOptions
from parallelz.store.interface import Journaled
from parallelz.store.record import Record
from parallelz.store.rows import PENDING
from parallelz.store.sqlite import schema
from parallelz.store.sqlite.store import SqliteStore
from parallelz.store.sqlite.tables import add_functions
from parallelz.system.calls import find_malloc_trim

TASKS_COUNT_MAX = 100_000
TASKS_BYTES_MAX = 1024 * 1024 * 1024

_DROP_A_TENTH = f"""
DELETE FROM task_rows WHERE rowid IN (
    SELECT rowid FROM task_rows ORDER BY status = '{PENDING}', rowid
    LIMIT (SELECT count(*) / 10 + 1 FROM task_rows))
"""


class MemoryStore(SqliteStore):
    """A history of tasks that is kept in memory only, and is gone when the cluster ends.

    Parameters
    ----------
    count_max, bytes_max
        If there are more tasks, or the database is larger, the store frees a tenth of the limit
        at once, as `cull` does. If that is not enough, it forgets the oldest pending tasks.
    """

    journals_frames = False

    def __init__(
        self, *, count_max: int = TASKS_COUNT_MAX, bytes_max: int = TASKS_BYTES_MAX
    ) -> None:
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._memory = sqlite3.connect(":memory:", isolation_level=None)
        self._memory.execute("PRAGMA temp_store = MEMORY")
        add_functions(self._memory)
        schema.prepare(self._memory, ":memory:")
        super().__init__(Path("/:memory:"))  # never opened; the cwd may be gone

    def _connected(self) -> sqlite3.Connection:
        """Return the only connection. It stays open after errors, because it holds the data."""
        return self._memory

    def _remove_unused_files(self) -> None:
        """Do nothing, because a history in memory keeps no large items in files."""

    def _give_up_a_file(self, unused_bytes_max: int) -> bool:
        return False

    def rest(self) -> bool:
        """Give the memory of deleted tasks back to the system when the history is quiet."""
        find_malloc_trim()(0)
        return True

    def apply(self, records: Sequence[Record]) -> None:
        """Store all of these records or none, then evict the oldest tasks beyond the limits."""
        super().apply(records)
        self._evict()

    def fold(self, journaled: Journaled, records: Sequence[Record]) -> None:
        """Turn journal entries into rows, then evict the oldest tasks beyond the limits."""
        super().fold(journaled, records)
        self._evict()

    def _evict(self) -> None:
        while limits := self._exceeded():
            while self.cull(limits, now_s=0.0):
                pass
            if not self._exceeded():
                return
            with self._tables(writes=True) as tables:
                self._pruning.forget_count()
                if not tables.execute(_DROP_A_TENTH).rowcount:
                    return
                tables.delete_unused_values()

    def _exceeded(self) -> HistoryOptions | None:
        """Return the limit to shrink to if the store is too full, and otherwise None.

        It is nine tenths of the exceeded limit, so that the next task does not exceed it again.
        """
        with self._tables() as tables:
            if self._pruning.count(tables, self._count_max) > self._count_max:
                return HistoryOptions(max_count=self._count_max * 9 // 10, max_bytes=None)
            if self._pruning.size(tables) > self._bytes_max:
                return HistoryOptions(max_bytes=self._bytes_max * 9 // 10)
        return None

    def close(self) -> None:
        """Close the database in memory, which discards the whole history of tasks."""
        self._memory.close()
