"""Chooses what to delete so that an SQLite file stays within its limits.

This is cheap enough to run often. It counts the tasks only when there may be too many, and
updates that count afterwards.
"""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Iterable
from typing import NamedTuple

from parallelz.settings import PAYLOAD_BYTES_MAX
from parallelz.store import shared_values
from parallelz.store.choice import HistoryOptions
from parallelz.store.interface import (
    CULL_COUNT_MAX,
    DEFINITIONS_BYTES_MAX,
    ROW_BYTES,
    rows_max,
)
from parallelz.store.rows import INT_MAX, PENDING
from parallelz.store.sqlite.writer import NEXT_ROWID

logger = logging.getLogger(__name__)

CULL_BYTES_MAX = 32 * 1024 * 1024  # deleted at once, apart from the last task
FUNCTIONS_BYTES_MIN = 16 * 1024 * 1024  # less is not worth a search through all tasks

SLICED_BYTES = 60  # approximate size of a task in a slice without its data

_RECORD_BYTES = f"{ROW_BYTES} + coalesce(count * {SLICED_BYTES}, 0)"
_SIZE = (
    f"{_RECORD_BYTES} + coalesce(payload_bytes, 0) + coalesce(data_bytes, 0),"
    " coalesce(count, 1)"
)
_TOO_OLD = (
    # The index finds tasks that were submitted long ago, or at an unknown time.
    f"SELECT rowid, {_SIZE} FROM task_rows WHERE (submitted < ? OR submitted IS NULL)"
    f" AND received < ? LIMIT {CULL_COUNT_MAX}"
)
_OLDEST = (
    f"SELECT rowid, {_SIZE} FROM task_rows WHERE rowid > ? AND status <> '{PENDING}'"
    " ORDER BY rowid LIMIT ?"
)
_IS_ABSENT = "client_uuid IN (SELECT client_uuid FROM absent_clients)"
_OLDEST_WITH_DATA = _OLDEST.replace("ORDER BY", "AND digest IS NOT NULL ORDER BY")
_OLDEST_RECEIVED = _OLDEST_WITH_DATA.replace("ORDER BY", f"AND NOT {_IS_ABSENT} ORDER BY")
_OLDEST_EXPENDABLE = _OLDEST.replace(
    "ORDER BY", f"AND (digest IS NULL OR NOT {_IS_ABSENT}) ORDER BY"
)
# Of larger arguments, only the size was recorded.
_STORED_BYTES = f"""total({_RECORD_BYTES} + coalesce(data_bytes, 0)
    + CASE WHEN payload_bytes <= {PAYLOAD_BYTES_MAX} THEN payload_bytes ELSE 0 END)"""
_PENDING_BYTES = f"SELECT {_STORED_BYTES} FROM task_rows WHERE status = '{PENDING}'"
_UNRECEIVED_BYTES = f"""
SELECT {_STORED_BYTES} FROM absent_clients AS absent CROSS JOIN task_rows
WHERE msg_id > absent.client_uuid || '-' AND msg_id < absent.client_uuid || '.'
    AND digest IS NOT NULL AND status <> '{PENDING}'
"""
_JOURNAL_BYTES = "SELECT coalesce(sum(length(data)), 0) FROM journal"
_FUNCTIONS = (
    "SELECT rowid, coalesce(length(data), 0) + coalesce(length(frames), 0) FROM functions"
    " ORDER BY rowid DESC"
)
_UNUSED = (
    "DELETE FROM functions WHERE rowid <= ?"
    " AND digest NOT IN (SELECT digest FROM task_rows WHERE digest IS NOT NULL)"
)
_ENDS = f"SELECT coalesce((SELECT min(rowid) FROM task_rows), 1), {NEXT_ROWID} - 1"


class Expired(NamedTuple):
    """Tasks that exceed the limits."""

    rows: dict[int, int]  # by rowid: how many of the tasks there, from the first one on
    keeps_rows: bool = False  # whether to delete only their data


class Pruning:
    """Finds tasks that exceed the limits of a history."""

    def __init__(self) -> None:
        self._counted: tuple[int, int, int] | None = None  # tasks, last rowid, data_version
        self._passed = 0  # there is nothing to delete up to this rowid
        # By statement: up to this rowid, it finds no task, unless that was pending.
        self._emptied: dict[str, int] = {}
        self._row_count: int | None = None  # of `task_rows`, while the history is too large
        self._has_warned = False

    def doomed(self, db: sqlite3.Connection, limits: HistoryOptions, now_s: float) -> Expired:
        """Return some tasks to forget, or none if the history is within its limits.

        Parameters
        ----------
        now_s
            Unix time.
        """
        if limits.max_age_s is not None:
            until_s = now_s - limits.max_age_s
            rowids = _some(db.execute(_TOO_OLD, [until_s, until_s]), CULL_BYTES_MAX)
            if rowids:
                return Expired(rowids)
        if limits.max_count is not None:
            count = self.count(db, limits.max_count) - limits.max_count
            rowids = self._oldest(db, count, CULL_BYTES_MAX)
            if rowids:
                return Expired(rowids)
        if limits.bytes_max is None:
            return Expired({})
        return self._to_make_room(db, limits.bytes_max)

    def _to_make_room(self, db: sqlite3.Connection, bytes_max: int) -> Expired:
        """Return what to forget first; see `Store.cull`."""
        surplus = bytes_used(db) - bytes_max
        if surplus <= 0:
            self._row_count = None
            return Expired({})
        is_crowded = self._is_crowded(db, bytes_max)
        if not is_crowded and (rows := self._first(db, _OLDEST_RECEIVED, surplus)):
            return Expired(rows, keeps_rows=True)
        if not is_crowded or not (rows := self._first(db, _OLDEST_EXPENDABLE, surplus)):
            surplus -= int(db.execute(_PENDING_BYTES).fetchone()[0])
            if surplus <= 0:
                self._row_count = None
                return Expired({})
            # Below half of the room, nobody was warned, and records are larger than estimated.
            if 2 * db.execute(_UNRECEIVED_BYTES).fetchone()[0] < bytes_max:
                rows = self._first(db, _OLDEST_EXPENDABLE, surplus)
            if not rows and (rows := self._first(db, _OLDEST_WITH_DATA, surplus)):
                self._warn()
                return Expired(rows, keeps_rows=True)
            rows = rows or self._first(db, _OLDEST_EXPENDABLE, surplus)
        if self._row_count is not None:
            self._row_count -= len(rows)
        return Expired(rows)

    def _is_crowded(self, db: sqlite3.Connection, bytes_max: int) -> bool:
        """Return whether the tasks would take half of the room even without their data."""
        count = self.count(db, rows_max(bytes_max))
        if count <= rows_max(bytes_max):
            return False
        if self._row_count is None:
            (self._row_count,) = db.execute("SELECT count(*) FROM task_rows").fetchone()
        sliced_bytes = (count - self._row_count) * SLICED_BYTES
        return self._row_count > rows_max(bytes_max - 2 * sliced_bytes)

    def _warn(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "! the history is full, and removes results that their clients never received;"
                " start the cluster with a larger history_max_bytes"
            )

    def _oldest(self, db: sqlite3.Connection, count: int, size: int) -> dict[int, int]:
        """Return the oldest ended tasks: at most `count`, or as many as take `size`."""
        found: dict[int, int] = {}
        if count > 0:
            rows = db.execute(_OLDEST, [self._passed, min(count, CULL_COUNT_MAX)])
            found = _some(rows, size, _function_bytes_per_task(db), count)
        self._passed = max(found, default=0)
        return found

    def _first(self, db: sqlite3.Connection, statement: str, size: int) -> dict[int, int]:
        """Return the first tasks that a statement finds, as many as take `size`."""
        passed = self._emptied.pop(statement, 0)
        for after in dict.fromkeys((passed, 0)):  # earlier tasks may have ended since
            rows = db.execute(statement, [after, CULL_COUNT_MAX])
            rowids = _some(rows, min(size, CULL_BYTES_MAX), _function_bytes_per_task(db))
            if rowids:
                self._emptied[statement] = max(rowids)
                return rowids
        return {}

    def count(self, db: sqlite3.Connection, count_max: int) -> int:
        """Return the number of tasks, or an upper bound of it if that is within the limit."""
        # Changes when another connection writes.
        (version,) = db.execute("PRAGMA data_version").fetchone()
        first, last = db.execute(_ENDS).fetchone()
        if self._counted is not None and self._counted[2] == version:
            count, last_then, _ = self._counted
            count += last - last_then
        elif last - first < count_max:
            return int(last - first + 1)
        else:
            (count,) = db.execute(
                "SELECT coalesce(sum(coalesce(count, 1)), 0) FROM task_rows"
            ).fetchone()
        self._counted = (count, last, version)
        return int(count)

    def forgot(self, db: sqlite3.Connection, deleted_count: int) -> None:
        """Record that `deleted_count` tasks were deleted since the last call of `doomed`."""
        if self._counted is not None:
            _, last = db.execute(_ENDS).fetchone()
            self._counted = (self._counted[0] - deleted_count, last, self._counted[2])

    def forget_count(self) -> None:
        """Invalidate the cached number of tasks."""
        self._counted = self._row_count = None


def delete_unused_functions(db: sqlite3.Connection) -> None:
    """Delete definitions that no task uses, if they take much room.

    Functions carry the data that they read, so a loop that changes such data leaves many.
    """
    newer_bytes = older_bytes = last = 0
    for rowid, size in db.execute(_FUNCTIONS):
        if newer_bytes <= 2 * DEFINITIONS_BYTES_MAX:
            newer_bytes += size
        else:
            last = last or rowid
            older_bytes += size
    if older_bytes >= FUNCTIONS_BYTES_MIN:
        db.execute(_UNUSED, [last])


def delete_unused_values(db: sqlite3.Connection, bytes_min: int = 1) -> None:
    """Delete the shared values that no task has, if the table takes at least `bytes_min`."""
    (size,) = db.execute(shared_values.TOTAL_BYTES).fetchone()
    if size >= bytes_min:
        db.execute(shared_values.delete_unused())


def _function_bytes_per_task(db: sqlite3.Connection) -> int:
    """Return how much room the deletion of a task is likely to free by that of its function."""
    first, last = db.execute(_ENDS).fetchone()
    return sum(size for _, size in db.execute(_FUNCTIONS)) // int(last - first + 1 or 1)


def _some(
    rows: Iterable[tuple[int, int, int]],
    bytes_max: int,
    more_bytes: int = 0,
    count_max: int = INT_MAX,
) -> dict[int, int]:
    """Return the first rows, as in `Expired`, until they reach `bytes_max` or `count_max`.

    Parameters
    ----------
    rows
        The rowid of each, its size, and its number of tasks.
    more_bytes
        What each task takes elsewhere.
    """
    found: dict[int, int] = {}
    size = 0
    for rowid, row_bytes, count in rows:
        found[rowid] = min(count, count_max)
        count_max -= count
        size += row_bytes + more_bytes * count
        if size >= bytes_max or count_max <= 0:
            break
    return found


def bytes_used(db: sqlite3.Connection) -> int:
    """Return how much of the file is in use, apart from the journal, which is soon empty."""
    pages, free_pages, page_bytes = (
        int(db.execute(f"PRAGMA {name}").fetchone()[0])
        for name in ("page_count", "freelist_count", "page_size")
    )
    (journal_bytes,) = db.execute(_JOURNAL_BYTES).fetchone()
    return (pages - free_pages) * page_bytes - int(journal_bytes)
