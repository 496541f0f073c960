"""Reads the SQLite history without disturbing the recorder that writes it.

Every query reopens the file. So no lock or old snapshot is held between queries, and the file
may be replaced at any time. Nothing is unpickled here.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import chain
from pathlib import Path

from parallelz.store.interface import RecordedRun, Store, StoreError
from parallelz.store.recorder import fold_journal
from parallelz.store.rows import PENDING, Row
from parallelz.store.sqlite import schema
from parallelz.store.sqlite.file import open_for_reading
from parallelz.store.sqlite.item_files import ItemFiles, files_of
from parallelz.store.sqlite.store import SqliteStore
from parallelz.store.sqlite.tables import SqliteTables, add_functions
from parallelz.store.tables import listed
from parallelz.system.files import link_or_copy, open_fd

OLDEST_VERSION = 4  # of the tables that the queries here work with, without a migration
PROGRESS_STEPS = 100_000  # instructions of SQLite's virtual machine, about 1 ms
TIMEOUT_S = 30.0  # a query that takes longer is aborted with a `StoreError`

_WITHOUT_SLICES = """
PRAGMA temp_store = MEMORY;
CREATE TEMP VIEW task_rows AS SELECT rowid AS rowid, NULL AS count, * FROM tasks;
CREATE TEMP VIEW slices AS SELECT '' AS msg_id, '' AS client, 0 AS first WHERE 0;
CREATE TEMP VIEW single_records AS SELECT number AS stored_row, *, NULL AS peak_memory
    FROM records;
CREATE TEMP VIEW sliced_records AS SELECT * FROM single_records WHERE 0;
"""
_WITHOUT_PEAK_MEMORY = """
PRAGMA temp_store = MEMORY;
CREATE TEMP VIEW single_records AS SELECT *, NULL AS peak_memory FROM main.single_records;
CREATE TEMP VIEW sliced_records AS SELECT *, NULL AS peak_memory FROM main.sliced_records;
"""
_WITHOUT_ITEM_FILES = """
PRAGMA temp_store = MEMORY;
CREATE TEMP VIEW payloads AS SELECT *, NULL AS file, NULL AS start, NULL AS size
    FROM main.payloads;
"""
_ROWS = "SELECT rowid, coalesce(count, 1) FROM task_rows WHERE"
_PENDING_ROWS = f"{_ROWS} status = '{PENDING}' AND run = ? ORDER BY rowid"
_ENDED = f"AND run = ? AND status <> '{PENDING}'"
_OF_RUN = f"{_ROWS} submitted BETWEEN ? AND ? {_ENDED} ORDER BY submitted DESC, rowid DESC"
_BETWEEN = f"{_ROWS} rowid >= ? AND rowid < ? {_ENDED} ORDER BY rowid DESC"


class SqliteReader(Store):
    """The tasks in an SQLite file, as a store that refuses to write.

    Parameters
    ----------
    path
        The file, which need not exist yet.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    @cached_property
    def _files(self) -> ItemFiles:
        return ItemFiles(self.path)

    @contextlib.contextmanager
    def _tables(self, *, writes: bool = False) -> Iterator[SqliteTables]:
        """Open the file for a block that only reads, and sees one state of the history.

        Raises
        ------
        StoreError
            If it cannot be read, or its tables are too old or too new.
        """
        if not self.path.exists():
            raise StoreError(f"there is no history yet: {self.path} does not exist")
        until_s = time.monotonic() + TIMEOUT_S
        try:
            with contextlib.closing(open_for_reading(self.path)) as db:
                self._adapt(db)
                db.execute("PRAGMA query_only = 1")
                add_functions(db)
                db.set_progress_handler(lambda: time.monotonic() > until_s, PROGRESS_STEPS)
                db.execute("BEGIN")
                yield SqliteTables(db, self._files.read)
        except sqlite3.Error as error:
            if time.monotonic() > until_s:
                text = f"the question was given up after {TIMEOUT_S:g} s"
                raise StoreError(f"{text}; ask for fewer tasks") from error
            raise StoreError(f"{self.path}: {error}") from error

    def _adapt(self, db: sqlite3.Connection) -> None:
        version = schema.version_of(db, self.path)
        if version < OLDEST_VERSION:
            raise StoreError(
                f"an older parallelz has written {self.path}; start a cluster once with this"
                " version, which updates the file"
            )
        if version < schema.SLICES_VERSION:
            db.executescript(_WITHOUT_SLICES)
        elif version == schema.SLICES_VERSION:
            db.executescript(_WITHOUT_PEAK_MEMORY)
        if version < schema.ITEM_FILES_VERSION:
            db.executescript(_WITHOUT_ITEM_FILES)

    def _tasks_of(self, run: int | None) -> str:
        """Return an SQL condition for the tasks of one life of the cluster; None: of all.

        It also limits the time of submission, because only that column has an index.
        """
        sql = super()._tasks_of(run)
        for each in () if run is None else self.runs():
            if each.number == run:
                sql += " AND submitted BETWEEN {} AND {}".format(*each.submission_times())
        return sql


@contextlib.contextmanager
def up_to_date(path: Path) -> Iterator[Path]:
    """Yield a file with all tasks of this history in tables that `SqliteReader` can read.

    It is a temporary copy if the tables are too old, or if a killed cluster has left records in
    the journal. The original is not migrated, so that an earlier release can still use it.

    Raises
    ------
    StoreError
        If the file cannot be read or copied, or a newer parallelz has written it.
    """
    with tempfile.TemporaryDirectory(prefix="parallelz-history-") as directory:
        copy = Path(directory, path.resolve().name)
        try:
            with contextlib.closing(open_for_reading(path)) as db:
                is_old = schema.version_of(db, path) < OLDEST_VERSION
                needs_copy = is_old or bool(db.execute("SELECT 1 FROM journal").fetchone())
                if needs_copy:
                    os.close(open_fd(copy, os.O_CREAT | os.O_WRONLY))
                    with contextlib.closing(sqlite3.connect(copy)) as target:
                        db.backup(target)
        except sqlite3.Error as error:
            step = f" (while copying it to {directory})" if copy.exists() else ""
            raise StoreError(f"{path}: {error}{step}") from error
        if needs_copy:
            for file in files_of(path).values():
                link_or_copy(file, Path(directory, file.name))
            with contextlib.closing(SqliteStore(copy, is_unpickled=False)) as store:
                fold_journal(store)
        yield copy if needs_copy else path


class EndedTasks:
    """Follows the history of a cluster: each `read` returns the tasks that have newly ended.

    Parameters
    ----------
    columns
        Columns of the table of tasks.
    count_max
        The first call returns at most this many tasks, the latest, and so does each later one.
        `has_skipped` says whether a call has left out tasks for this reason.
    """

    def __init__(
        self, reader: SqliteReader, run: RecordedRun, columns: Sequence[str], count_max: int
    ) -> None:
        self._reader = reader
        self._run = run
        self._columns = ", ".join(columns)
        self._count_max = count_max
        self.has_skipped = False
        self._next: int | None = None  # the rowid that was free at the last call
        self._pending: list[list[int]] = []  # ranges of rowids, with the gaps of slices

    def read(self) -> list[Row]:
        """Return the tasks that have ended since the last call, in order of submission."""
        run = self._run.number
        with self._reader._tables() as db:
            next_rowid = db.number(f"SELECT {db.NEXT_ROWID}")
            pending = _ranges(db.execute(_PENDING_ROWS, run))
            if self._next is None:
                rowids = self._latest(db.execute(_OF_RUN, *self._run.submission_times(), run))
            else:
                spans = [*self._pending, [self._next, next_rowid]]
                found = (db.execute(_BETWEEN, *span, run) for span in reversed(spans))
                rowids = self._latest(chain.from_iterable(found))
            where = f"WHERE stored_row IN ({listed(rowids)})"
            views = ("single_records", "sliced_records")
            parts = (f"SELECT {self._columns}, number FROM {view} {where}" for view in views)
            rows = db.execute(f"{' UNION ALL '.join(parts)} ORDER BY number").fetchall()
        self._next, self._pending = next_rowid, pending
        self.has_skipped |= len(rows) > self._count_max
        return [row[:-1] for row in rows[-self._count_max :]]

    def _latest(self, rows: Iterable[tuple[int, int]]) -> list[int]:
        """Return the rowids of the first `rows`, until these hold more than `count_max` tasks.

        Each row is given as its rowid and its number of tasks, the latest first. The surplus
        shows `read` that it has skipped some.
        """
        rowids: list[int] = []
        left_count = self._count_max
        for rowid, count in rows:
            rowids.append(rowid)
            if (left_count := left_count - count) < 0:
                break
        return rowids


def _ranges(rows: Iterable[tuple[int, int]]) -> list[list[int]]:
    """Combine rows, given by rowid and number of tasks, into ranges with a start and an end.

    ``(1, 3), (4, 1), (9, 1)`` gives ``[[1, 5], [9, 10]]``.
    """
    ranges: list[list[int]] = []
    for rowid, count in rows:
        if ranges and ranges[-1][1] == rowid:
            ranges[-1][1] += count
        else:
            ranges.append([rowid, rowid + count])
    return ranges
