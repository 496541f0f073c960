"""Queries for tasks in SQLite, also from processes that only read the file."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

from parallelz.store.query import Condition, column, compiled, to_sql
from parallelz.store.rows import legible

RUNS = "SELECT run, started FROM runs ORDER BY run DESC"
ENGINE_CHANGES = (
    "SELECT engine_uuid, engine_id, changed, cause FROM engines WHERE run = coalesce(?, run)"
)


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
    where, values = to_sql(condition)
    if run is not None:
        where = f"run = ? AND {where}"
        values.insert(0, run)
    terms = [f"{column(key.removeprefix('-'))} {_direction(key)}" for key in order]
    terms.append(f"number {_direction(order[0]) if order else 'ASC'}")
    statement = (
        f"SELECT {', '.join(map(column, keys))} FROM records AS tasks WHERE {where}"
        f" ORDER BY {', '.join(terms)} LIMIT ?"
    )
    rows = db.execute(statement, [*values, -1 if limit is None else limit])
    return [legible(dict(zip(keys, row, strict=True))) for row in rows]


def _direction(key: str) -> str:
    return "DESC" if key.startswith("-") else "ASC"


def _regexp(pattern: str, value: object) -> bool:
    return value is not None and compiled(pattern).search(str(value)) is not None
