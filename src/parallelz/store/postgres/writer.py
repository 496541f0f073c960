"""Writes slices and rows into the tables of PostgreSQL.

The rows of a batch are one statement: an INSERT of whole rows, which also ends pending tasks.
Large batches are copied to the server first, which takes half the time.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from parallelz.ids import SessionId, TaskId
from parallelz.store import shared_values
from parallelz.store.interface import StoreError
from parallelz.store.postgres.runs import Cursor
from parallelz.store.postgres.schema import HAS_SLICES
from parallelz.store.postgres.shared_values import put_values
from parallelz.store.postgres.signing import SIGNATURE_COLUMNS, Signer
from parallelz.store.query import KEYS, Kind
from parallelz.store.rows import (
    COLUMNS,
    END_COLUMNS,
    PENDING,
    Row,
    TableRows,
    ended_row,
    orphan_row,
)
from parallelz.store.slices import ROW_COLUMNS, SHARED_COLUMNS, SLICE_COLUMNS, Part

COPY_ROWS_MIN = 100  # for fewer, a temporary table costs more than it saves

_TYPES = {
    Kind.TEXT: "text",
    Kind.NUMBER: "int8",
    Kind.TIME: "float8",
    Kind.OPAQUE: "bytea",
}
_COLUMNS = (*COLUMNS, *SIGNATURE_COLUMNS)
_COLUMN_TYPES = [_TYPES[KEYS.get(name, Kind.OPAQUE)] for name in _COLUMNS]
_NAMES = ", ".join(_COLUMNS)
_ENDING = (*END_COLUMNS, "result_signature")


def _written(places: Iterable[str]) -> str:
    """Return SQL for the values of `_COLUMNS`, with NULL instead of NaN, as in SQLite."""
    return ", ".join(
        f"NULLIF({place}, 'NaN')" if kind == "float8" else place
        for place, kind in zip(places, _COLUMN_TYPES, strict=True)
    )


_ON_CONFLICT = (
    f"ON CONFLICT (msg_id) DO UPDATE"
    f" SET {', '.join(f'{name} = excluded.{name}' for name in _ENDING)}"
    f" WHERE tasks.status = '{PENDING}' AND excluded.status <> '{PENDING}'"
)
_PUT_TASK = (
    f"INSERT INTO task_rows AS tasks (run, {_NAMES})"
    f" VALUES (%b, {_written(f'%b::{kind}' for kind in _COLUMN_TYPES)}) {_ON_CONFLICT}"
).encode()
MAKE_BATCH = (
    "CREATE TEMPORARY TABLE batch ON COMMIT DELETE ROWS"
    f" AS SELECT 0 AS place, {_NAMES} FROM task_rows WITH NO DATA"
).encode()
_COPY_BATCH = f"COPY batch (place, {_NAMES}) FROM STDIN (FORMAT BINARY)".encode()
_PUT_BATCH = (
    f"INSERT INTO task_rows AS tasks (run, {_NAMES})"
    f" SELECT %b, {_written(_COLUMNS)}"
    f" FROM batch ORDER BY place {_ON_CONFLICT}"
).encode()
_PUT_ENGINE = b"""
INSERT INTO engines (engine_uuid, engine_id, host, pid, changed, cause, info, run)
VALUES (%b, %b, %b, %b, NULLIF(%b::float8, 'NaN'), %b, %b, %b)
ON CONFLICT (engine_uuid) DO UPDATE SET engine_id = excluded.engine_id, host = excluded.host,
    pid = excluded.pid, changed = excluded.changed, cause = excluded.cause,
    info = excluded.info, run = excluded.run
"""
_PUT_FUNCTION = b"INSERT INTO functions VALUES (%b, %b, %b, %b) ON CONFLICT DO NOTHING"
_PUT_ABSENT = b"INSERT INTO absent_clients VALUES (%b) ON CONFLICT DO NOTHING"

_PART_COLUMNS = ("seq", *ROW_COLUMNS, *SLICE_COLUMNS, *SIGNATURE_COLUMNS)
_TYPE_OF = {
    **dict.fromkeys(("seq", "run", "first", "range_start", "range_step"), "int8"),
    "count": "int4",
    "items": "text",
    **dict(zip(_COLUMNS, _COLUMN_TYPES, strict=True)),
}
_PART_TYPES = [_TYPE_OF.get(name, "bytea") for name in _PART_COLUMNS]
_COPY_PARTS = (
    f"COPY parallelz.task_rows ({', '.join(_PART_COLUMNS)}) FROM STDIN (FORMAT BINARY)"
).encode()
_NEAR = f"""
SELECT first, count, seq, status FROM task_rows
WHERE {HAS_SLICES} AND count IS NOT NULL AND client_uuid = %b AND first BETWEEN %b AND %b
""".encode()
_ANY_ROW = b"""
SELECT 1 FROM task_rows WHERE msg_id BETWEEN %b AND %b AND length(msg_id) = %b
ORDER BY msg_id LIMIT 1
"""
_RESERVE = b"SELECT nextval('tasks_seq_seq')"
_TAKE = f"""
DELETE FROM task_rows WHERE seq = %b AND count IS NOT NULL
RETURNING {", ".join(SHARED_COLUMNS)}, range_start, range_step, items, arguments,
    coalesce(task_signature, '')
""".encode()
_UNSTORABLE = re.compile("[\0\ud800-\udfff]")


class PostgresTables:
    """The `slices.Tables` of a PostgreSQL database, in one transaction.

    Attributes
    ----------
    takes_slices
        Whether new maps may become slices.
    mends
        Whether to replace characters that PostgreSQL cannot store, which is slow.
    put_count
        How many tasks were written.
    """

    def __init__(self, cursor: Cursor, run: int, signer: Signer) -> None:
        self.run = run
        self.takes_slices = self.mends = False
        self.put_count = 0
        self._cursor = cursor
        self._signer = signer
        self._has_copied = False  # the table `batch` is emptied only by the commit

    def slices_between(self, client: SessionId, first: int, last: int) -> Iterable[Row]:
        """See `Tables.slices_between`."""
        return self._cursor.execute(_NEAR, [storable(client), first, last]).fetchall()

    def has_row(self, first: TaskId, last: TaskId) -> bool:
        """See `Tables.has_row`."""
        bounds = [storable(first), storable(last), len(first)]
        return bool(self._cursor.execute(_ANY_ROW, bounds).fetchall())

    def reserve(self, count: int) -> int | None:
        """See `Tables.reserve`. The sequence leaves room for the longest slice."""
        return self._cursor.execute(_RESERVE).fetchall()[0][0] if self.takes_slices else None

    def take(self, rowid: int) -> Row:
        """See `Tables.take`."""
        row = self._cursor.execute(_TAKE, [rowid]).fetchone()
        if row is None:
            raise StoreError("PostgreSQL: another program has just changed unfinished tasks")
        return row

    def put_parts(self, parts: Sequence[Part]) -> None:
        """See `Tables.put_parts`."""
        if not parts:
            return
        rows: list[Row] = []
        for part in parts:
            details = (None,) * len(SLICE_COLUMNS) if part.is_alone else part.details()
            rows.append((part.rowid, *part.row(), *details, *self._signer.of_part(part)))
            self.put_count += part.count
        self._copy(_COPY_PARTS, _PART_TYPES, self._mended(rows))

    def put_rows(self, batch: TableRows) -> None:
        """See `Tables.put_rows`."""
        cursor, run = self._cursor, self.run
        put_values(cursor, shared_values.take_out(batch.tasks))
        tasks = [row + (None,) * (len(COLUMNS) - len(row)) for row in _task_rows(batch)]
        rows = [*map(self._signer.signed, self._mended(tasks))]
        if len(rows) >= COPY_ROWS_MIN:
            if self._has_copied:
                cursor.execute(b"TRUNCATE batch")
            self._has_copied = True
            placed = ((place, *row) for place, row in enumerate(rows))
            self._copy(_COPY_BATCH, ["int4", *_COLUMN_TYPES], placed)
            cursor.execute(_PUT_BATCH, [run])
        else:
            self._put_each(_PUT_TASK, [(run, *row) for row in rows])
        engines = self._mended([*batch.engines.values()])
        self._put_each(_PUT_ENGINE, [(*engine, run) for engine in engines])
        self._put_each(_PUT_FUNCTION, self._mended([*batch.functions.values()]))
        self._put_each(_PUT_ABSENT, self._mended([(client,) for client in batch.absent]))
        self.put_count += len(rows)

    def _put_each(self, statement: bytes, rows: Sequence[Row]) -> None:
        if rows:
            self._cursor.executemany(statement, rows)

    def _copy(self, statement: bytes, types: Sequence[str], rows: Iterable[Row]) -> None:
        with self._cursor.copy(statement) as copy:
            copy.set_types(types)
            for row in rows:
                copy.write_row(row)

    def _mended(self, rows: list[Row]) -> list[Row]:
        """Return rows that can be stored: one per key, without invalid characters."""
        if not self.mends:
            return rows
        mended: dict[object, Row] = {}
        for row in rows:
            values = tuple(storable(each) if isinstance(each, str) else each for each in row)
            mended.setdefault(values[0], values)
        return list(mended.values())


def storable(text: str) -> str:
    """Replace the characters that PostgreSQL cannot store."""
    return _UNSTORABLE.sub("\ufffd", text)


def _task_rows(batch: TableRows) -> list[Row]:
    """Return a row for each task, in order of arrival."""
    tasks = batch.tasks
    for task_id, end in batch.ends.items():
        known = tasks.get(task_id)
        tasks[task_id] = orphan_row(task_id, end) if known is None else ended_row(known, end)
    return list(tasks.values())
