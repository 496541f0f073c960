"""The dialect of PostgreSQL: how its tables are written, and how signed records are read.

The rows of a batch are copied to the server, which takes half as long as sending statements.
Then one INSERT adds them, and also ends pending tasks.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any

import psycopg

from parallelz.ids import SessionId, TaskId
from parallelz.store import shared_values
from parallelz.store.interface import StoreError
from parallelz.store.postgres import sql
from parallelz.store.postgres.connection import Connection
from parallelz.store.postgres.schema import HAS_SLICES
from parallelz.store.postgres.signing import SIGNATURE_COLUMNS, Signer, columns_to_check
from parallelz.store.query import KEYS, Compare, Condition, Kind, column, comparisons
from parallelz.store.rows import (
    COLUMNS,
    DATA_COLUMNS,
    END_COLUMNS,
    PENDING,
    RESTORED_KEYS,
    Row,
    legible,
)
from parallelz.store.slices import ROW_COLUMNS, SHARED_COLUMNS, SLICE_COLUMNS, SliceRow
from parallelz.store.tables import Tables

FETCH_COUNT = 1000  # rows that are fetched at once and checked in Python
PENDING_FETCH_COUNT = 32  # few, because their payloads may already fill a page
STORED_DATA = (*DATA_COLUMNS, "results", "arguments")

_VALUES_LOCK = 0x70617262  # an arbitrary number that other programs are unlikely to use
_TYPES = {Kind.TEXT: "text", Kind.NUMBER: "int8", Kind.TIME: "float8", Kind.OPAQUE: "bytea"}
_COLUMNS = (*COLUMNS, *SIGNATURE_COLUMNS)
_COLUMN_TYPES = [_TYPES[KEYS.get(name, Kind.OPAQUE)] for name in _COLUMNS]
_NAMES = ", ".join(_COLUMNS)
_ENDING = (*END_COLUMNS, "result_signature")
MAKE_BATCH = (
    "CREATE TEMPORARY TABLE batch ON COMMIT DELETE ROWS"
    f" AS SELECT 0 AS place, {_NAMES} FROM task_rows WITH NO DATA"
).encode()
_COPY_BATCH = f"COPY batch (place, {_NAMES}) FROM STDIN (FORMAT BINARY)".encode()
_PUT_BATCH = f"""
INSERT INTO task_rows AS tasks (run, {_NAMES}) SELECT %b, {_NAMES} FROM batch ORDER BY place
ON CONFLICT (msg_id) DO UPDATE SET {", ".join(f"{name} = excluded.{name}" for name in _ENDING)}
WHERE tasks.status = '{PENDING}' AND excluded.status <> '{PENDING}'
""".encode()
_PENDING = f"""
SELECT seq, range_start, range_step, items, arguments, {", ".join(RESTORED_KEYS)},
    task_signature
FROM task_rows WHERE run = ? AND status = '{PENDING}' AND seq > ? ORDER BY seq
"""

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


class PostgresTables(Tables):
    """Reads and writes the history's tables in PostgreSQL, during one transaction.

    Attributes
    ----------
    takes_slices
        Whether new maps may become slices.
    mends
        Whether to replace characters that PostgreSQL cannot store, which is slow.
    put_count
        How many tasks were written.
    """

    NEXT_ROWID = "(SELECT coalesce(max(seq), 0) + 1 FROM task_rows)"
    NEXT_PAGE = """SELECT (SELECT seq FROM (
        SELECT seq, sum(coalesce(count, 1)) OVER (ORDER BY seq) - coalesce(count, 1) AS passed
        FROM task_rows WHERE seq >= ? AND seq < ? ORDER BY seq
    ) AS rest WHERE passed >= ? ORDER BY seq LIMIT 1)"""
    SORTED_PART = "({} {})"
    SPLIT = "SELECT split_slice(?)"
    DELETE_DATA = (
        f"UPDATE task_rows SET {' = NULL, '.join((*STORED_DATA, *SIGNATURE_COLUMNS))} = NULL"
        " WHERE seq IN ({rowids})",
    )

    def __init__(self, connection: Connection, run: int, signer: Signer) -> None:
        self.run = run
        self.takes_slices = self.mends = False
        self.put_count = 0
        self.connection = connection
        self._cursor = connection.cursor(binary=True)
        self._signer = signer
        self._has_copied = False  # the table `batch` is emptied only by the commit

    def execute(self, statement: str, *values: object) -> psycopg.Cursor[Any]:
        """Run an SQL statement with `values` for its question marks; return its cursor.

        The marks are converted to psycopg's placeholders, so that the same statements serve
        SQLite and PostgreSQL.
        """
        # Not prepared, because the server hashes a list of ids only if it plans with it.
        return self.connection.execute(_query(statement), values, prepare=False, binary=True)

    def _stream(self, count: int, statement: str, *values: object) -> Iterator[Row]:
        """Yield the rows of an SQL query through a server-side cursor, `count` at a time.

        So a large result is never in memory all at once, and a caller that stops early does not
        fetch the rest.
        """
        self.execute(f"DECLARE stream CURSOR FOR {statement}", *values)  # until the commit
        while rows := self.execute(f"FETCH {count} FROM stream").fetchall():
            yield from rows

    def pending(self, after: int) -> Iterable[Row]:
        """Yield the rows that `Tables.pending` describes, each followed by its signature.

        They are fetched a few at a time, because their arguments may be large.
        """
        return self._stream(PENDING_FETCH_COUNT, _PENDING, self.run, after)

    # -- writing ---------------------------------------------------------------------------

    def slices_between(self, client: SessionId, first: int, last: int) -> Iterable[Row]:
        return self._cursor.execute(_NEAR, [storable(client), first, last]).fetchall()

    def has_row(self, first: TaskId, last: TaskId) -> bool:
        bounds = [storable(first), storable(last), len(first)]
        return bool(self._cursor.execute(_ANY_ROW, bounds).fetchall())

    def reserve(self, count: int) -> int | None:
        """Reserve rowids for `count` tasks that share one row, and return the first.

        Each step of the sequence leaves room for the largest possible count.
        """
        return self._cursor.execute(_RESERVE).fetchall()[0][0] if self.takes_slices else None

    def take(self, rowid: int) -> Row:
        row = self._cursor.execute(_TAKE, [rowid]).fetchone()
        if row is None:
            raise StoreError("PostgreSQL: another program has just changed unfinished tasks")
        return row

    def put_parts(self, parts: Sequence[SliceRow]) -> None:
        """Sign and insert rows that each hold consecutive tasks of a map."""
        if not parts:
            return
        rows: list[Row] = []
        for part in parts:
            details = (None,) * len(SLICE_COLUMNS) if part.is_alone else part.details()
            rows.append((part.rowid, *part.row(), *details, *self._signer.of_part(part)))
            self.put_count += part.count
        self._copy(_COPY_PARTS, _PART_TYPES, self._mended(rows))

    def put_tasks(self, rows: Sequence[Row]) -> None:
        """Sign and insert one row per task; a known pending task only gets its outcome."""
        if self._has_copied:
            self._cursor.execute(b"TRUNCATE batch")
        self._has_copied = True
        signed = map(self._signer.signed, self._mended(rows))
        self._copy(
            _COPY_BATCH, ["int4", *_COLUMN_TYPES], ((n, *r) for n, r in enumerate(signed))
        )
        self._cursor.execute(_PUT_BATCH, [self.run])
        self.put_count += len(rows)

    def put_each(self, statement: str, rows: Sequence[Row]) -> None:
        """Run an SQL statement once for each row, with that row as its parameters."""
        if rows:
            self._cursor.executemany(_query(statement), self._mended(rows))

    def put_values(self, rows: Sequence[Row]) -> None:
        """Store long values that several tasks share, given as pairs of key and value.

        A lock keeps other clusters from deleting them as unused before their tasks are stored.
        """
        if rows:
            self.execute(f"SELECT pg_advisory_xact_lock_shared({_VALUES_LOCK})")
        super().put_values(rows)

    def lock_values(self) -> bool:
        """Try to lock the values that tasks share, before the unused ones are deleted.

        Return False if another cluster is adding to that table, `shared_values`: its new values
        would look unused, because its tasks are not stored yet. The lock ends with the
        transaction.
        """
        return bool(self.number(f"SELECT pg_try_advisory_xact_lock({_VALUES_LOCK})"))

    def _copy(self, statement: bytes, types: Sequence[str], rows: Iterable[Row]) -> None:
        with self._cursor.copy(statement) as copy:
            copy.set_types(types)
            for row in rows:
                copy.write_row(row)

    def _mended(self, rows: Sequence[Row]) -> Sequence[Row]:
        """Return the rows without the characters that PostgreSQL refuses, if `mends` is set.

        That is the second attempt after a write has failed, for example on a NUL in a task's
        output. Replacing may make keys (the first column) equal, so only the first row of each
        key is kept.
        """
        if not self.mends:
            return rows
        mended: dict[object, Row] = {}
        for row in rows:
            values = tuple(storable(each) if isinstance(each, str) else each for each in row)
            mended.setdefault(values[0], values)
        return list(mended.values())

    # -- finding ---------------------------------------------------------------------------

    def compare(self, condition: Compare, values: list[object]) -> str:
        return sql.compare(condition, values)

    def ordering(self, direction: str) -> str:
        """Return the ORDER BY term for "ASC" or "DESC" in which NULL counts as smallest."""
        return "DESC NULLS LAST" if direction == "DESC" else "ASC NULLS FIRST"

    def select(
        self,
        condition: Condition,
        keys: Sequence[str],
        order: Sequence[str],
        limit: int | None,
        within: str,
    ) -> list[dict[str, object]]:
        """Return the `keys` of the tasks that match `condition` and the SQL condition `within`.

        Pickles that this user has not signed are replaced with None.
        """
        more = columns_to_check(keys)
        columns = {key: column(key) for key in keys} | more
        condition = self._without_regex(condition, order, limit, within)
        statement, values = self.selection([*columns.values()], condition, order, limit, within)
        rows = self.execute(statement, *values, *values)
        records = [dict(zip(columns, row, strict=False)) for row in rows]
        if more:
            records = [self._signer.checked(record, keys) for record in records]
        self.resolve(records)
        return [legible(record) for record in records]

    def delete(self, condition: Condition) -> int:
        """Delete the tasks that match a parsed query from the history; return how many."""
        return super().delete(self._without_regex(condition, (), None, "TRUE"))

    def _without_regex(
        self, condition: Condition, order: Sequence[str], limit: int | None, within: str
    ) -> Condition:
        """Replace a condition that has ``$regex`` with the ids of the tasks that match it.

        Only the first `limit` tasks in this `order` are listed.
        """
        wide = sql.widened(condition)
        if wide == condition:
            return condition
        own: list[object] = []
        columns = ["msg_id", *(sql.operand(each, own) for each in comparisons(condition))]
        statement, values = self.selection(columns, wide, order, None, within)
        rows = self._stream(FETCH_COUNT, statement, *own, *values, *own, *values)
        found = (task_id for task_id, *rest in rows if sql.holds(condition, iter(rest)))
        return Compare("msg_id", "$in", tuple(islice(found, limit)))

    def resolve(self, records: list[dict[str, object]]) -> list[dict[str, object]]:
        """Fill in the long values that these tasks store by key in `shared_values`.

        Signatures cover only the keys, so a value that does not match its key becomes None.
        Return the tasks to which this has not happened.
        """
        places = [
            (record, name, key)
            for record in records
            for name in shared_values.SHARED_COLUMNS
            if shared_values.is_key(key := record.get(name))
        ]
        if not places:
            return records
        statement = "SELECT key, data FROM shared_values WHERE key = ANY(?::bytea[])"
        found = self.execute(statement, list({key for _, _, key in places}))
        values = {key: data for key, data in found if shared_values.key_of(data) == key}
        for record, name, key in places:
            record[name] = values.get(key)
        broken = {id(record) for record, _, key in places if key not in values}
        return [record for record in records if id(record) not in broken]


def _query(statement: str) -> bytes:
    return statement.replace("?", "%b").encode()


def storable(text: str) -> str:
    """Return `text` with U+FFFD for each NUL or surrogate, which PostgreSQL cannot store."""
    return _UNSTORABLE.sub("\ufffd", text)
