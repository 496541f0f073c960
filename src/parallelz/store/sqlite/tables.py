"""The dialect of SQLite: how its tables are written, and how values are compared."""

from __future__ import annotations

import json
import logging
import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any

from parallelz.errors import SerializationError
from parallelz.ids import SessionId, TaskId
from parallelz.protocol.tags import is_tag, name_of
from parallelz.store.interface import ITEM_KEYS
from parallelz.store.query import KEYS, ORDERINGS, Compare, Condition, Kind, column
from parallelz.store.record import ROW_PAYLOAD_BYTES_MAX, FiledItem
from parallelz.store.restored import MISSING
from parallelz.store.rows import (
    COLUMNS,
    DATA_COLUMNS,
    END_COLUMNS,
    PENDING,
    RESTORED_KEYS,
    Row,
    TableRows,
    legible,
)
from parallelz.store.slices import ROW_COLUMNS, SHARED_COLUMNS, SLICE_COLUMNS, SliceRow
from parallelz.store.tables import Tables

logger = logging.getLogger(__name__)

_LARGE_PARTS = {"payload": 0, "data": 1}
_RENEW_FUNCTION = (  # so that the functions are in the order in which they came last
    "UPDATE functions SET rowid = (SELECT max(rowid) + 1 FROM functions) WHERE digest = ?"
)
_END_PENDING = (
    f"DO UPDATE SET {', '.join(f'{name} = excluded.{name}' for name in END_COLUMNS)}"
    f" WHERE status = '{PENDING}' AND excluded.status <> '{PENDING}'"
)
# The first values are kept. The row shows whether its payload is in the other table.
_PUT_LARGE = (
    "INSERT OR IGNORE INTO payloads SELECT msg_id, {part}, ?, ?, ?, ?, ? FROM task_rows"
    " WHERE {name}_bytes = ? AND msg_id = ? AND {name} IS NULL"
)
_USE_FILES = """INSERT INTO item_files SELECT file, sum(size) FROM payloads NOT INDEXED
    WHERE rowid > ? AND file IS NOT NULL GROUP BY file
    ON CONFLICT (file) DO UPDATE SET used_bytes = used_bytes + excluded.used_bytes"""
_HAS_LARGE = """EXISTS (SELECT 1 FROM payloads AS p
    WHERE p.msg_id = tasks.msg_id AND p.part = {:d}
    AND (typeof(p.data) != 'null' OR p.file IS NOT NULL))"""
# A payload is a blob. One that is in a file is selected as a string with its `FiledItem`.
_WITH_FILED = {
    name: f"""coalesce({name}, (SELECT file || ' ' || start || ' ' || size FROM payloads AS p
        WHERE p.msg_id = tasks.msg_id AND p.part = {part}))"""
    for name, part in _LARGE_PARTS.items()
}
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
_RESTORED = ", ".join(_WITH_FILED.get(key, key) for key in RESTORED_KEYS)
_PENDING = f"""
SELECT number, NULL, NULL, NULL, NULL, {_RESTORED} FROM single_records AS tasks
    WHERE run = ?1 AND status = '{PENDING}' AND number > ?2
UNION ALL SELECT task_rows.rowid, range_start, range_step, items, arguments,
    {", ".join(RESTORED_KEYS)} FROM task_rows CROSS JOIN slices USING (msg_id)
    WHERE run = ?1 AND status = '{PENDING}' AND task_rows.rowid > ?2 ORDER BY 1
"""
_IDS = "SELECT msg_id FROM task_rows WHERE rowid IN ({rowids})"


def rewriting(of_slices: Sequence[str] = (), of_rows: Sequence[str] = ()) -> tuple[str, str]:
    """Return SQL that sets columns to NULL for some rows, and frees their room.

    `of_slices` and `of_rows` name the columns in the tables `slices` and `task_rows`. The
    caller fills in the placeholder ``{rowids}``.

    SQLite does not merge the pages of rows that shrink in place. Setting the rowid makes it
    delete each row and insert it again, which does.
    """
    slices, rows = ("".join(f", {n} = NULL" for n in names) for names in (of_slices, of_rows))
    return (
        f"UPDATE slices SET rowid = rowid{slices} WHERE msg_id IN ({_IDS})",
        f"UPDATE task_rows SET rowid = rowid{rows} WHERE rowid IN ({{rowids}})",
    )


class SqliteTables(Tables):
    """The tables of an SQLite history; new tasks belong to the cluster's life number `run`.

    Parameters
    ----------
    read_item
        See `ItemFiles.read`.
    """

    NEXT_ROWID = (
        "coalesce((SELECT rowid + coalesce(count, 1) FROM task_rows"
        " ORDER BY rowid DESC LIMIT 1), 1)"
    )
    NEXT_PAGE = "SELECT min(rowid) FROM task_rows WHERE rowid >= ?1 + ?3 AND rowid < ?2"
    SORTED_PART = "{}"
    SPLIT = "DELETE FROM slices WHERE msg_id = (SELECT msg_id FROM task_rows WHERE rowid = ?)"
    DELETE_DATA = (
        f"DELETE FROM payloads WHERE msg_id IN ({_IDS})",
        *rewriting(["results", "arguments"], DATA_COLUMNS),
    )

    def __init__(
        self, db: sqlite3.Connection, read_item: Callable[[FiledItem], bytes], run: int = 0
    ) -> None:
        self._read_item = read_item
        self.run = run
        self._db = db
        self._next_rowid = 0  # 0: unknown

    def execute(self, statement: str, *values: object) -> sqlite3.Cursor:
        return self._db.execute(statement, values)

    def put_each(self, statement: str, rows: Sequence[Row]) -> None:
        if rows:
            self._db.executemany(statement, rows)

    def pending(self, after: int) -> Iterator[Row]:
        """Yield the rows of unfinished tasks, reading the arguments that are in files."""
        count = len(RESTORED_KEYS)
        for row in self.execute(_PENDING, self.run, after):
            task = self._with_items(dict(zip(RESTORED_KEYS, row[-count:], strict=True)))
            if missing := task.pop(MISSING, None):
                logger.error("! the arguments of %s are lost: %s", task["msg_id"], missing)
            yield (*row[:-count], *task.values())

    def _with_items(self, record: dict[str, object]) -> dict[str, object]:
        """Fill in a task's arguments and result if they are stored in files; return the task.

        If a file is missing, the value becomes None, and the key `MISSING` says why.
        """
        for name in _LARGE_PARTS:
            if isinstance(place := record.get(name), str):
                try:
                    record[name] = self._read_item(FiledItem(*map(int, place.split())))
                except SerializationError as error:
                    record[name], record[MISSING] = None, str(error)
        return record

    def slices_between(self, client: SessionId, first: int, last: int) -> Iterable[Row]:
        return self._db.execute(_NEAR, (client, first, last))

    def has_row(self, first: TaskId, last: TaskId) -> bool:
        return bool(self._db.execute(_ANY_ROW, (first, last, len(first))).fetchone())

    def reserve(self, count: int) -> int:
        """Reserve consecutive rowids for `count` tasks that share a row; return the first.

        The row takes only the first. The others stay free, so that it can later be split and
        each task keeps its place in the order of arrival.
        """
        if not self._next_rowid:
            self._next_rowid = self.number(f"SELECT {self.NEXT_ROWID}")
        self._next_rowid += count
        return self._next_rowid - count

    def take(self, rowid: int) -> Row:
        row: Row = self._db.execute(_READ, [rowid]).fetchone()
        self.reserve(0)  # now, because the rowids of this slice will look free
        self._db.execute("DELETE FROM task_rows WHERE rowid = ?", [rowid])
        return row

    def put_parts(self, parts: Sequence[SliceRow]) -> None:
        self._db.executemany(_PUT_ROW, [(part.rowid, *part.row()) for part in parts])
        slices = (part for part in parts if not part.is_alone)
        self._db.executemany(_PUT_SLICE, [(p.task_id, p.client, *p.details()) for p in slices])
        self._next_rowid = 0

    def put_rows(self, batch: TableRows) -> None:
        """Write the rows of single tasks, engines, functions and absent clients.

        A function that is stored already becomes the newest, so that it is deleted last.
        """
        self.put_each(_RENEW_FUNCTION, [(digest,) for digest in batch.functions])
        super().put_rows(batch)

    def put_tasks(self, rows: Sequence[Row]) -> None:
        """Insert one row per task; a task that is known and pending only gets its outcome.

        Large arguments and results go to the table `payloads`.
        """
        columns = dict(zip(COLUMNS, zip(*rows, strict=True), strict=True))
        large = {name: _taken_out(columns, name) for name in _LARGE_PARTS}
        # Most tasks have no tags, dependencies or error. Passing NULL would double their cost.
        nulls = (None,) * len(rows)
        used = {name: each for name, each in columns.items() if each != nulls}
        self._db.executemany(
            f"INSERT INTO task_rows ({', '.join(used)}, run, rowid)"
            f" VALUES ({'?, ' * len(used)}{self.run:d}, {self.NEXT_ROWID})"
            f" ON CONFLICT (msg_id) {_END_PENDING}",
            zip(*used.values(), strict=True),
        )
        for name, part in _LARGE_PARTS.items():
            self.put_payloads(_PUT_LARGE.format(name=name, part=part), large[name])

    def put_payloads(self, statement: str, rows: Sequence[Row]) -> None:
        """Run an SQL `statement` for each row, to insert large arguments or results of tasks.

        For those that lie in files beside the database, this also adds to each file's count of
        used bytes, which decides when the file can be removed.
        """
        if rows:
            last = self.number("SELECT max(rowid) FROM payloads")
            self.put_each(statement, rows)
            self.execute(_USE_FILES, last)

    def column(self, key: str) -> str:
        """Return the SQL expression that selects a field of tasks, such as "status".

        For a payload that is in a file, it selects a string that says where.
        """
        return _WITH_FILED.get(key) or column(key)

    def select(
        self,
        condition: Condition,
        keys: Sequence[str],
        order: Sequence[str],
        limit: int | None,
        within: str,
    ) -> list[dict[str, object]]:
        """Select tasks, reading the arguments and results that are in files."""
        return [*map(self._with_items, super().select(condition, keys, order, limit, within))]

    def page(
        self, condition: Condition, keys: Sequence[str], within: str
    ) -> list[dict[str, object]]:
        """Return the `keys` of the tasks that match `condition` and the SQL condition `within`.

        They are in any order. Tasks of a map that share a row come as one dictionary, whose
        ``items`` has the values in which they differ.
        """
        single, sliced, values = self.sources(condition, within)
        columns = ", ".join(map(self.column, keys))
        rows = self.execute(f"SELECT {columns} FROM {single}", *values)
        records = [self._with_items(legible(dict(zip(keys, row, strict=True)))) for row in rows]
        items = self.execute(
            f"SELECT stored_row, {', '.join(ITEM_KEYS)} FROM {sliced}", *values
        )
        for rowid, own in groupby(items, itemgetter(0)):
            (row,) = self.execute(
                f"SELECT {columns} FROM task_rows AS tasks WHERE rowid = ?", rowid
            )
            shared = legible(dict(zip(keys, row, strict=True)))
            records.append(shared | {"items": [each[1:] for each in own]})
        return records

    def compare(self, condition: Compare, values: list[object]) -> str:
        key, name, value = condition

        def operand() -> str:
            if not is_tag(key):
                return column(key)
            values.append(f'$."{name_of(key)}"')
            return "json_extract(CAST(tags AS TEXT), ?)"

        if name == "$eq":
            sql = f"({operand()} IS ?)"
            values.append(value)
            if key in _LARGE_PARTS:  # $exists, which must not read a large value
                return (
                    f"(CASE WHEN {_HAS_LARGE.format(_LARGE_PARTS[key])} THEN 0 ELSE {sql} END)"
                )
            return sql
        if isinstance(value, tuple):
            is_missing = f"{operand()} IS NULL OR " if None in value else ""
            sql = f"({is_missing}{operand()} IS NOT NULL AND {operand()} IN "
            present = [each for each in value if each is not None]
            if is_tag(key) or KEYS[key] is Kind.TEXT:
                # One parameter for all, because there may be more than a statement accepts.
                values.append(json.dumps(present))
                return f"{sql}(SELECT value FROM json_each(?)))"
            values += present
            return f"{sql}({', '.join('?' * len(present))}))"
        kinds = "'text'" if isinstance(value, str) else "'integer', 'real'"
        symbol = "REGEXP" if name == "$regex" else ORDERINGS[name]
        sql = f"(typeof({operand()}) IN ({kinds}) AND {operand()} {symbol} ?)"
        values.append(value)
        return sql


def add_functions(db: sqlite3.Connection) -> None:
    """Give a connection the function ``regexp``, which SQLite lacks."""
    db.create_function("regexp", 2, _regexp, deterministic=True)


def _regexp(pattern: str, value: object) -> bool:
    return value is not None and re.search(pattern, str(value)) is not None


def _taken_out(columns: dict[str, Any], name: str) -> list[Row]:
    """Take the large values out of the column `name`, which is "payload" or "data".

    They and their frames become None in `columns`. Return them as parameters for `_PUT_LARGE`,
    which stores them in the table `payloads`.
    """
    place = COLUMNS.index(name)
    names = COLUMNS[place : place + 3]
    data, frames, sizes = (list(columns[each]) for each in names)
    large: list[Row] = []
    for at in [at for at, size in enumerate(sizes) if size and size > ROW_PAYLOAD_BYTES_MAX]:
        if (item := data[at]) is not None:  # otherwise only its size was recorded
            stored: Row = (item, frames[at], None, None, None)
            if isinstance(item, FiledItem):
                stored = (None, None, item.file, item.start, item.size)
            large.append((*stored, sizes[at], columns["msg_id"][at]))
            data[at] = frames[at] = None
    columns.update(zip(names, (tuple(data), tuple(frames)), strict=False))
    return large
