"""Reads the SQLite history without disturbing the recorder that writes it.

Every question opens the file again. So no lock and no old version of the file is held between
two questions, and the file may be replaced at any time. Nothing is unpickled here.
"""

from __future__ import annotations

import contextlib
import json
import sqlite3
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from parallelz.store import sqlite_schema, sqlite_select
from parallelz.store.interface import USUAL_ORDER, StoreError
from parallelz.store.query import check_keys, parse
from parallelz.store.recorded_run import EngineChange, RecordedRun, recorded_runs
from parallelz.store.rows import PENDING, Row
from parallelz.store.sqlite_file import open_for_reading

OLDEST_VERSION = 4  # of the tables that the queries here work with, without a migration
PROGRESS_STEPS = 100_000  # instructions of SQLite's virtual machine, about 1 ms


class SqliteReader:
    """Answers questions about the tasks in an SQLite file.

    Parameters
    ----------
    path
        The file, which need not exist yet.
    patience_s
        A question that takes longer is given up with a `StoreError`.
    """

    def __init__(self, path: Path, patience_s: float = 30.0) -> None:
        self.path = path
        self._patience_s = patience_s

    @contextlib.contextmanager
    def opened(self) -> Iterator[sqlite3.Connection]:
        """Open the file for a block that only reads, and sees one state of the history.

        Raises
        ------
        StoreError
            If it cannot be read, or its tables are too old or too new.
        """
        if not self.path.exists():
            raise StoreError(f"there is no history yet: {self.path} does not exist")
        until_s = time.monotonic() + self._patience_s
        try:
            with contextlib.closing(open_for_reading(self.path)) as db:
                db.execute("PRAGMA query_only = 1")
                sqlite_select.add_functions(db)
                db.set_progress_handler(lambda: time.monotonic() > until_s, PROGRESS_STEPS)
                db.execute("BEGIN")
                self._check_version(db)
                yield db
        except sqlite3.Error as error:
            if time.monotonic() > until_s:
                text = f"the question was given up after {self._patience_s:g} s"
                raise StoreError(f"{text}; ask for fewer tasks") from error
            raise StoreError(f"{self.path}: {error}") from error

    def _check_version(self, db: sqlite3.Connection) -> None:
        if sqlite_schema.version_of(db, self.path) < OLDEST_VERSION:
            raise StoreError(
                f"an older parallelz has written {self.path}; start a cluster once with this"
                " version, which updates the file"
            )

    def query(
        self,
        query: Mapping[str, object],
        keys: Sequence[str],
        *,
        order: Sequence[str] = USUAL_ORDER,
        limit: int | None = None,
        run: RecordedRun | None = None,
    ) -> list[dict[str, object]]:
        """Return the records of the tasks that match; see `Store.query`.

        Parameters
        ----------
        run
            Only tasks of this run. None: of all runs.
        """
        check_keys(keys)
        if run is not None:  # there is an index of times, but none of runs
            begin_s, end_s = run.submission_times()
            query = {"$and": [{"submitted": {"$gte": begin_s, "$lte": end_s}}, query]}
        condition = parse(query)
        with self.opened() as db:
            number = None if run is None else run.number
            return sqlite_select.select(db, condition, keys, order, limit, number)

    def runs(self) -> list[RecordedRun]:
        """Return the runs of the cluster, the latest first."""
        with self.opened() as db:
            return recorded_runs(db.execute(sqlite_select.RUNS))

    def engine_changes(self, run: RecordedRun) -> list[EngineChange]:
        """Return when the engines of a run joined or left."""
        with self.opened() as db:
            rows = db.execute(sqlite_select.ENGINE_CHANGES, [run.number])
            return [EngineChange(*row) for row in rows]


class EndedTasks:
    """Reads each task of a run once, soon after it has ended.

    Parameters
    ----------
    reader
        The history.
    run
        Which run.
    columns
        Columns of the table of tasks.
    count_max
        The first call returns at most this many tasks, the latest, and so does each later one.
    """

    def __init__(
        self, reader: SqliteReader, run: RecordedRun, columns: Sequence[str], count_max: int
    ) -> None:
        self._reader = reader
        self._run = run
        self._select = f"SELECT {', '.join(columns)} FROM tasks"
        self._count_max = count_max
        self._last: int | None = None  # the row that was the last one
        self._pending: set[int] = set()  # rows

    def read(self) -> list[Row]:
        """Return the tasks that have ended since the last call, in order of submission."""
        run = self._run.number
        with self._reader.opened() as db:
            (last,) = db.execute("SELECT max(rowid) FROM tasks").fetchone()
            unfinished = db.execute(
                f"SELECT rowid FROM tasks WHERE status = '{PENDING}' AND run = ?", [run]
            )
            pending = {rowid for (rowid,) in unfinished}
            if self._last is None:
                rows = self._first(db)
            else:
                rows = self._returned(db, self._pending - pending)
                rows += self._new(db, self._last)
        self._last, self._pending = last or 0, pending
        return rows

    def _first(self, db: sqlite3.Connection) -> list[Row]:
        found = db.execute(
            f"{self._select} WHERE submitted BETWEEN ? AND ? AND run = ?"
            f" AND status <> '{PENDING}' ORDER BY submitted DESC LIMIT ?",
            [*self._run.submission_times(), self._run.number, self._count_max],
        )
        return found.fetchall()[::-1]

    def _returned(self, db: sqlite3.Connection, rowids: set[int]) -> list[Row]:
        """Return tasks that were pending at the last call."""
        if not rowids:
            return []
        latest = sorted(rowids)[-self._count_max :]
        return db.execute(
            f"{self._select} WHERE rowid IN (SELECT value FROM json_each(?)) ORDER BY rowid",
            [json.dumps(latest)],
        ).fetchall()

    def _new(self, db: sqlite3.Connection, last: int) -> list[Row]:
        """Return tasks that were submitted and ended since the last call."""
        found = db.execute(
            f"{self._select} WHERE rowid > ? AND run = ? AND status <> '{PENDING}'"
            " ORDER BY rowid DESC LIMIT ?",
            [last, self._run.number, self._count_max],
        )
        return found.fetchall()[::-1]
