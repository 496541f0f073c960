"""Writes slices and rows into the tables of SQLite.

Most tasks have no label, tags, dependencies, error or output. Passing these empty columns would
double the cost of a row. So there are two statements for each kind of row, and the short one is
used where possible.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import groupby
from operator import itemgetter

from parallelz.ids import SessionId, TaskId
from parallelz.store import shared_values
from parallelz.store.rows import (
    COLUMNS,
    END_COLUMNS,
    PENDING,
    PENDING_COLUMNS,
    Row,
    TableRows,
    orphan_row,
)
from parallelz.store.slices import ROW_COLUMNS, SHARED_COLUMNS, SLICE_COLUMNS, Part

ROW_PAYLOAD_BYTES_MAX = 8 * 1024  # larger payloads are in a separate table

_PAYLOAD, _DATA = COLUMNS.index("payload"), COLUMNS.index("data")
_PAYLOAD_BYTES, _DATA_BYTES = COLUMNS.index("payload_bytes"), COLUMNS.index("data_bytes")
_END_DATA = END_COLUMNS.index("data")
_PUT_ENGINE = (
    "INSERT OR REPLACE INTO engines"
    " (engine_uuid, engine_id, host, pid, changed, cause, info, run)"
    " VALUES (?, ?, ?, ?, ?, ?, ?, {run})"
)
_RENEW_FUNCTION = (  # so that the functions are in the order in which they came last
    "UPDATE functions SET rowid = (SELECT max(rowid) + 1 FROM functions) WHERE digest = ?"
)
_PUT_FUNCTION = "INSERT OR IGNORE INTO functions VALUES (?, ?, ?, ?)"
# The first values are kept. The row shows whether its payload is in the other table.
_PUT_ARGUMENTS = (
    "INSERT OR IGNORE INTO payloads SELECT msg_id, 0, ?, ? FROM task_rows"
    " WHERE msg_id = ? AND payload IS NULL AND payload_bytes = ?"
)
_PUT_RESULT = (
    "INSERT OR IGNORE INTO payloads SELECT msg_id, 1, ?, ? FROM task_rows"
    " WHERE msg_id = ? AND data IS NULL AND data_bytes = ?"
)
_PUT_SHARED = "INSERT OR IGNORE INTO shared_values VALUES (?, ?)"
_PUT_ABSENT = "INSERT OR IGNORE INTO absent_clients VALUES (?)"
_PUT_ROW = (
    f"INSERT INTO task_rows (rowid, {', '.join(ROW_COLUMNS)})"
    f" VALUES (?{', ?' * len(ROW_COLUMNS)})"
)
_PUT_SLICE = (
    f"INSERT INTO slices (msg_id, client, {', '.join(SLICE_COLUMNS)})"
    f" VALUES (?, ?{', ?' * len(SLICE_COLUMNS)})"
)
_NEAR = (
    "SELECT first, count, task_rows.rowid, status FROM slices JOIN task_rows USING (msg_id)"
    " WHERE client = ? AND first BETWEEN ? AND ? ORDER BY first"
)
_READ = (
    f"SELECT {', '.join(SHARED_COLUMNS)}, range_start, range_step, items, arguments, NULL"
    " FROM task_rows JOIN slices USING (msg_id) WHERE task_rows.rowid = ?"
)
_ANY_ROW = "SELECT 1 FROM task_rows WHERE msg_id BETWEEN ? AND ? AND length(msg_id) = ? LIMIT 1"

NEXT_ROWID = (
    "coalesce((SELECT rowid + coalesce(count, 1) FROM task_rows"
    " ORDER BY rowid DESC LIMIT 1), 1)"
)

_USUAL_IN_PENDING: dict[str, object] = {
    "label": "",
    "tags": None,
    "after": None,
    "follow": None,
    "options": None,
    "payload_frames": None,
    "engine_id": None,
}
_USUAL_IN_END: dict[str, object] = {
    "frames": None,
    "ename": None,
    "evalue": None,
    "traceback": None,
    "stdout": "",
    "stderr": "",
    "outputs": None,
    "execute_result": None,
    "peak_memory": None,
}
_USUAL_IN_ENDED = {
    name: value
    for name, value in (_USUAL_IN_PENDING | _USUAL_IN_END).items()
    if name != "engine_id"
}


class Put:
    """Writes rows of one kind.

    Parameters
    ----------
    columns
        Names of the columns of these rows.
    usual
        Default values by column. The short statement sets those that are ""; None is the
        default of the table.
    write
        Creates a statement from the columns that are passed, and those that are "".
    """

    def __init__(
        self,
        columns: Sequence[str],
        usual: Mapping[str, object],
        write: Callable[[Sequence[str], Sequence[str]], str],
    ) -> None:
        passed = [name for name in columns if name not in usual]
        self._any = write(columns, ())
        self._short = write(passed, [name for name, value in usual.items() if value == ""])
        self._parameters = itemgetter(*map(columns.index, passed))
        values_of = itemgetter(*map(columns.index, usual))
        values = tuple(usual.values())
        self._is_usual: Callable[[Row], bool] = lambda row: values_of(row) == values

    def execute(self, db: sqlite3.Connection, rows: Iterable[Row], run: int) -> int:
        """Write rows of a run in order; return the number of changed rows."""
        count = 0
        for is_usual, some in groupby(rows, self._is_usual):
            if is_usual:
                statement = self._short.format(run=run)
                written = db.executemany(statement, map(self._parameters, some))
            else:
                written = db.executemany(self._any.format(run=run), some)
            count += written.rowcount
        return count


def _insert(passed: Sequence[str], empty: Sequence[str]) -> str:
    places = ["?"] * len(passed) + ["''"] * len(empty)
    return (
        f"INSERT INTO task_rows ({', '.join([*passed, *empty])}, run, rowid)"
        f" VALUES ({', '.join(places)}, {{run}}, {NEXT_ROWID}) ON CONFLICT (msg_id) "
    )


def _insert_pending(passed: Sequence[str], empty: Sequence[str]) -> str:
    return _insert(passed, empty) + "DO NOTHING"


def _insert_ended(passed: Sequence[str], empty: Sequence[str]) -> str:
    changes = ", ".join(f"{name} = excluded.{name}" for name in END_COLUMNS)
    return f"{_insert(passed, empty)}DO UPDATE SET {changes} WHERE status = '{PENDING}'"


def _update(passed: Sequence[str], empty: Sequence[str]) -> str:
    *passed, last = passed
    assert last == "msg_id"
    changes = [*(f"{name} = ?" for name in passed), *(f"{name} = ''" for name in empty)]
    return (
        f"UPDATE task_rows SET {', '.join(changes)} WHERE msg_id = ? AND status = '{PENDING}'"
    )


PUT_PENDING = Put(PENDING_COLUMNS, _USUAL_IN_PENDING, _insert_pending)
PUT_ENDED = Put(COLUMNS, _USUAL_IN_ENDED, _insert_ended)
PUT_END = Put((*END_COLUMNS, "msg_id"), _USUAL_IN_END, _update)


class SqliteTables:
    """The `slices.Tables` of an SQLite database, in one transaction."""

    def __init__(self, db: sqlite3.Connection, run: int = 0) -> None:
        self.run = run
        self._db = db
        self._next_rowid = 0  # 0: unknown

    def slices_between(self, client: SessionId, first: int, last: int) -> Iterable[Row]:
        """See `Tables.slices_between`."""
        return self._db.execute(_NEAR, (client, first, last))

    def has_row(self, first: TaskId, last: TaskId) -> bool:
        """See `Tables.has_row`."""
        return bool(self._db.execute(_ANY_ROW, (first, last, len(first))).fetchone())

    def reserve(self, count: int) -> int:
        """See `Tables.reserve`."""
        if not self._next_rowid:
            (self._next_rowid,) = self._db.execute(f"SELECT {NEXT_ROWID}").fetchone()
        self._next_rowid += count
        return self._next_rowid - count

    def take(self, rowid: int) -> Row:
        """See `Tables.take`."""
        row: Row = self._db.execute(_READ, [rowid]).fetchone()
        self.reserve(0)  # now, because the rowids of this slice will look free
        self._db.execute("DELETE FROM task_rows WHERE rowid = ?", [rowid])
        return row

    def put_parts(self, parts: Sequence[Part]) -> None:
        """See `Tables.put_parts`."""
        self._db.executemany(_PUT_ROW, [(part.rowid, *part.row()) for part in parts])
        slices = (part for part in parts if not part.is_alone)
        self._db.executemany(_PUT_SLICE, [(p.task_id, p.client, *p.details()) for p in slices])
        self._next_rowid = 0

    def put_rows(self, batch: TableRows) -> None:
        """See `Tables.put_rows`. Large payloads are in their own table."""
        db, run = self._db, self.run
        arguments, results = _taken_out(batch)
        if shared := shared_values.take_out(batch.tasks):
            db.executemany(_PUT_SHARED, shared)
        for length, rows in groupby(batch.tasks.values(), len):
            put = PUT_ENDED if length == len(COLUMNS) else PUT_PENDING
            put.execute(db, rows, run)
        if batch.ends:
            _end(db, batch.ends, run)
        if arguments:
            db.executemany(_PUT_ARGUMENTS, arguments)
        if results:
            db.executemany(_PUT_RESULT, results)
        if batch.engines:
            db.executemany(_PUT_ENGINE.format(run=run), batch.engines.values())
        if batch.absent:
            db.executemany(_PUT_ABSENT, [(client,) for client in batch.absent])
        if batch.functions:
            db.executemany(_RENEW_FUNCTION, [(digest,) for digest in batch.functions])
            db.executemany(_PUT_FUNCTION, batch.functions.values())


def _end(db: sqlite3.Connection, ends: dict[str, Row], run: int) -> None:
    updates = [(*end, task_id) for task_id, end in ends.items()]
    if PUT_END.execute(db, updates, run) < len(ends):
        orphans = [orphan_row(task_id, end) for task_id, end in ends.items()]
        PUT_ENDED.execute(db, orphans, run)


def _taken_out(batch: TableRows) -> tuple[list[Row], list[Row]]:
    """Remove large arguments and results from a batch, and return them."""
    arguments: list[Row] = []
    results: list[Row] = []
    for task_id, row in batch.tasks.items():
        if _is_large(row[_PAYLOAD_BYTES]):
            batch.tasks[task_id] = row = _without(row, _PAYLOAD, task_id, arguments)
        if len(row) == len(COLUMNS) and _is_large(row[_DATA_BYTES]):
            batch.tasks[task_id] = _without(row, _DATA, task_id, results)
    for task_id, end in batch.ends.items():
        if _is_large(end[_END_DATA + 2]):
            batch.ends[task_id] = _without(end, _END_DATA, task_id, results)
    return arguments, results


def _is_large(size: object) -> bool:
    return isinstance(size, int) and size > ROW_PAYLOAD_BYTES_MAX


def _without(row: Row, place: int, task_id: object, elsewhere: list[Row]) -> Row:
    data, frames, size = row[place : place + 3]
    if data is None:
        return row  # only its size was recorded
    elsewhere.append((data, frames, task_id, size))
    return (*row[:place], None, None, *row[place + 2 :])
