"""Queries for tasks in SQLite, also from processes that only read the file."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from itertools import groupby
from operator import itemgetter

from parallelz.store.interface import ITEM_KEYS, PAGE_COUNT, Page, Span
from parallelz.store.query import (
    KEYS,
    ORDERINGS,
    Compare,
    Condition,
    Kind,
    column,
    compiled,
    to_sql,
)
from parallelz.store.rows import legible
from parallelz.store.slices import slices_matching
from parallelz.store.sqlite.writer import NEXT_ROWID, SqliteTables
from parallelz.store.tags import is_tag, name_of

_NEXT_PAGE = "SELECT min(rowid) FROM task_rows WHERE rowid >= ? AND rowid < ?"
_LARGE_PARTS = {"payload": 0, "data": 1}
_HAS_LARGE = """EXISTS (SELECT 1 FROM payloads AS p
    WHERE p.msg_id = tasks.msg_id AND p.part = {:d} AND typeof(p.data) != 'null')"""


def add_functions(db: sqlite3.Connection) -> None:
    """Add the functions that queries use, which SQLite lacks."""
    db.create_function("regexp", 2, _regexp, deterministic=True)


def select(
    db: sqlite3.Connection,
    condition: Condition,
    keys: Sequence[str],
    order: Sequence[str],
    limit: int | None,
    run: int | None = None,
) -> list[dict[str, object]]:
    """Return the records of matching tasks; see `Store.query`.

    Parameters
    ----------
    run
        Only tasks of this run of the cluster. None: of all runs.
    """
    sorted_by = [key.removeprefix("-") for key in order]
    columns = ", ".join([*map(column, [*keys, *sorted_by]), "number"])
    directions = [*map(_direction, order), _direction(order[0]) if order else "ASC"]
    terms = [f"{place} {each}" for place, each in enumerate(directions, len(keys) + 1)]
    within = "" if run is None else f"run = {run:d} AND "
    parts: list[str] = []
    values: list[object] = []
    for view, (where, own) in (
        ("single_records", to_sql(condition, _compare_single)),
        ("sliced_records", sliced_where(db, condition)),
    ):
        parts.append(f"SELECT {columns} FROM {view} AS tasks WHERE {within}{where}")
        values += own
    # Two parts and not the view `records`, because SQLite can then sort each by its index.
    statement = f"{' UNION ALL '.join(parts)} ORDER BY {', '.join(terms)} LIMIT ?"
    rows = db.execute(statement, [*values, -1 if limit is None else limit])
    return [legible(dict(zip(keys, row, strict=False))) for row in rows]


def page(
    db: sqlite3.Connection,
    condition: Condition,
    keys: Sequence[str],
    run: int | None,
    rest: Span | None,
) -> Page:
    """See `Store.page`. A page ends where a row begins, because slices are never joined."""
    start, end = rest or db.execute(f"SELECT 0, {NEXT_ROWID}").fetchone()
    (cut,) = db.execute(_NEXT_PAGE, [start + PAGE_COUNT, end]).fetchone()
    within = "stored_row >= ? AND stored_row < ? AND run = coalesce(?, run)"
    bounds, columns = [start, cut or end, run], ", ".join(map(column, keys))
    where, values = to_sql(condition, _compare_single)
    singles = f"SELECT {columns} FROM single_records AS tasks WHERE {within} AND {where}"
    records = [
        legible(dict(zip(keys, row, strict=True)))
        for row in db.execute(singles, bounds + values)
    ]
    where, values = sliced_where(db, condition)
    items = f"SELECT stored_row, {', '.join(ITEM_KEYS)} FROM sliced_records AS tasks"
    found = db.execute(f"{items} WHERE {within} AND {where}", bounds + values)
    for rowid, rows in groupby(found, itemgetter(0)):
        (row,) = db.execute(
            f"SELECT {columns} FROM task_rows AS tasks WHERE rowid = ?", [rowid]
        )
        shared = legible(dict(zip(keys, row, strict=True)))
        records.append(shared | {"items": [each[1:] for each in rows]})
    return records, (cut, end) if cut else None


def sliced_where(db: sqlite3.Connection, condition: Condition) -> tuple[str, list[object]]:
    """Return a condition for `sliced_records`, whose ids have no index, and its parameters."""
    where, values = to_sql(condition, compare)
    rowids = slices_matching(SqliteTables(db), condition)
    if rowids is None:
        return where, values
    within = "stored_row IN (SELECT value FROM json_each(?))"
    return f"{within} AND {where}", [json.dumps(rowids), *values]


def _compare_single(condition: Compare, values: list[object]) -> str:
    """Write a comparison for `single_records`, without reading a large value for $exists."""
    sql = compare(condition, values)
    key, name, value = condition
    if key in _LARGE_PARTS and name == "$eq" and value is None:
        return f"(CASE WHEN {_HAS_LARGE.format(_LARGE_PARTS[key])} THEN 0 ELSE {sql} END)"
    return sql


def compare(condition: Compare, values: list[object]) -> str:
    """Write a comparison for SQLite; this is a `query.CompareWriter`."""
    key, name, value = condition
    if is_tag(key):
        return _compare_tag(condition, values)
    sql = column(key)
    if name == "$eq":
        values.append(value)
        return f"({sql} IS ?)"
    if name == "$in":
        assert isinstance(value, tuple)
        return _among(key, value, values)
    values.append(value)
    symbol = _symbol(name)
    return f"({sql} IS NOT NULL AND {sql} {symbol} ?)"


def _symbol(name: str) -> str:
    return "REGEXP" if name == "$regex" else ORDERINGS[name]


def _compare_tag(condition: Compare, values: list[object]) -> str:
    key, name, value = condition
    sql = "json_extract(CAST(tags AS TEXT), ?)"
    path = f'$."{name_of(key)}"'
    if name == "$eq":
        values += [path, value]
        return f"({sql} IS ?)"
    if name == "$in":
        assert isinstance(value, tuple)
        present = json.dumps([item for item in value if item is not None])
        values += [path, path, present]
        inside = f"{sql} IS NOT NULL AND {sql} IN (SELECT value FROM json_each(?))"
        if None not in value:
            return f"({inside})"
        values.append(path)
        return f"(({inside}) OR {sql} IS NULL)"
    values += [path, path, value]
    kinds = "'text'" if isinstance(value, str) else "'integer', 'real'"
    return f"(typeof({sql}) IN ({kinds}) AND {sql} {_symbol(name)} ?)"


def _among(key: str, among: tuple[object, ...], values: list[object]) -> str:
    sql = column(key)
    present = [value for value in among if value is not None]
    if KEYS[key] is Kind.TEXT:
        # One parameter for all, because there may be more than a statement accepts.
        values.append(json.dumps(present))
        places = "SELECT value FROM json_each(?)"
    else:
        values.extend(present)
        places = ", ".join("?" * len(present))
    inside = f"{sql} IS NOT NULL AND {sql} IN ({places})"
    if len(present) < len(among):
        return f"({sql} IS NULL OR ({inside}))"
    return f"({inside})"


def _direction(key: str) -> str:
    return "DESC" if key.startswith("-") else "ASC"


def _regexp(pattern: str, value: object) -> bool:
    return value is not None and compiled(pattern).search(str(value)) is not None
