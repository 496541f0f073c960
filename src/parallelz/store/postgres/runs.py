"""SQL for the runs of a cluster: their pending tasks, sizes and oldest tasks.

Many clusters can share a database. Each of them only continues, ends and deletes its own tasks.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

import psycopg

from parallelz.store.interface import RESTORED_KEYS
from parallelz.store.postgres.connection import Connection
from parallelz.store.postgres.schema import HAS_SLICES
from parallelz.store.postgres.signing import SIGNATURE_COLUMNS
from parallelz.store.rows import DATA_COLUMNS, PENDING
from parallelz.store.slices import restored_slice

Cursor = psycopg.Cursor[tuple[Any, ...]]
Which = Literal["any", "expendable", "with data", "received"]

PAGE_COUNT_MAX = 10_000
FETCH_COUNT = 32  # few, because their payloads may already fill a page
TASK_BYTES = 500  # approximate size of a task without its payloads and strings
SLICED_BYTES = 100  # the same in a slice

_PENDING_COLUMNS = (*RESTORED_KEYS, "task_signature")
_PENDING = f"""
SELECT seq, range_start, range_step, items, arguments, {", ".join(_PENDING_COLUMNS)}
FROM task_rows WHERE run = %b AND status = '{PENDING}' AND seq > %b ORDER BY seq
""".encode()

_DATA = (*DATA_COLUMNS, "results", "arguments")
_DATA_BYTES = " + ".join(f"COALESCE(octet_length({name}), 0)" for name in _DATA)
_BYTES = f"{TASK_BYTES} + COALESCE(count * {SLICED_BYTES}, 0) + {_DATA_BYTES}"
_COUNT, _COUNT_AND_SIZE = (
    f"""
SELECT COALESCE(sum(COALESCE(count, 1)), 0), COALESCE(sum({size}), 0)::bigint
FROM task_rows WHERE run = ANY(%b::bigint[])
""".encode()
    for size in ("0", _BYTES)
)
_HAS_ENDED = f"status <> '{PENDING}'"
_HAS_DATA = f"{_HAS_ENDED} AND digest IS NOT NULL"
_IS_RECEIVED = "client_uuid NOT IN (SELECT client_uuid FROM absent_clients)"
_PENDING_BYTES = f"""
SELECT COALESCE(sum({_BYTES}), 0)::bigint
FROM task_rows WHERE run = ANY(%b::bigint[]) AND status = '{PENDING}'
""".encode()
# Run by run, because there is an index per run, and earlier runs have older tasks.
_OLDEST: dict[str, bytes] = {
    which: f"""
SELECT seq, COALESCE(completed, received), size_bytes, COALESCE(count, 1)
FROM unnest(%b::bigint[]) WITH ORDINALITY AS wanted (run, place) CROSS JOIN LATERAL (
    SELECT seq, submitted, completed, received, count, {size} AS size_bytes FROM task_rows
    WHERE task_rows.run = wanted.run AND {condition}
    ORDER BY submitted NULLS FIRST, seq LIMIT %b
) AS ended
ORDER BY place, submitted NULLS FIRST, seq LIMIT %b
""".encode()
    for which, size, condition in (
        ("any", _BYTES, _HAS_ENDED),
        ("expendable", _BYTES, f"{_HAS_ENDED} AND (digest IS NULL OR {_IS_RECEIVED})"),
        ("with data", _DATA_BYTES, _HAS_DATA),
        ("received", _DATA_BYTES, f"{_HAS_DATA} AND {_IS_RECEIVED}"),
    )
}
_FORGET_DATA = f"""
UPDATE task_rows SET {", ".join(f"{name} = NULL" for name in (*_DATA, *SIGNATURE_COLUMNS))}
WHERE seq = ANY(%b::bigint[])
""".encode()
_SPLIT = b"""
SELECT split_slice(seq) FROM task_rows JOIN unnest(%b::bigint[], %b::bigint[])
    AS doomed (seq, doomed_count) USING (seq) WHERE count > doomed_count
"""
_FORGET = b"""
DELETE FROM task_rows USING unnest(%b::bigint[], %b::bigint[]) AS doomed (start, doomed_count)
WHERE seq >= start AND seq < start + doomed_count RETURNING coalesce(count, 1)
"""


class Old(NamedTuple):
    """A task that has ended, or the first tasks of a slice."""

    seq: int
    completed_s: float | None
    size_bytes: int  # or that of its data, if only that is deleted
    task_count: int


class Usage(NamedTuple):
    """The number and size of a cluster's tasks."""

    task_count: int
    size_bytes: int

    def without(self, tasks: list[Old], *, keeps_rows: bool) -> Usage:
        """Return the usage after these tasks, or only their data, were deleted."""
        size_bytes = sum(task.size_bytes for task in tasks)
        count = 0 if keeps_rows else sum(task.task_count for task in tasks)
        return Usage(self.task_count - count, self.size_bytes - size_bytes)


def pending_tasks(
    connection: Connection, run: int, after: int, bytes_max: int
) -> tuple[list[dict[str, object]], int]:
    """Return a page of pending tasks with their signatures; see `Store.pending`."""
    found: list[dict[str, object]] = []
    size = 0
    with connection.cursor("pending", binary=True) as rows:
        rows.itersize = FETCH_COUNT
        for seq, start, step, items, arguments, *values in rows.execute(_PENDING, [run, after]):
            if size > bytes_max or len(found) == PAGE_COUNT_MAX:
                return found, after
            task = dict(zip(_PENDING_COLUMNS, values, strict=True))
            found.append(task)
            size += task["payload_bytes"] or 0
            if items is not None:
                task |= restored_slice(start, step, items, arguments)
                size += len(task["items"]) * SLICED_BYTES
            after = seq
    return found, 0


def usage(cursor: Cursor, runs: list[int], *, with_size: bool) -> Usage:
    """Return the usage of these runs. This reads all of their tasks."""
    row = cursor.execute(_COUNT_AND_SIZE if with_size else _COUNT, [runs]).fetchone()
    assert row is not None
    return Usage(*row)


def pending_bytes(cursor: Cursor, runs: list[int]) -> int:
    """Return how much the pending tasks of these runs take."""
    row = cursor.execute(_PENDING_BYTES, [runs]).fetchone()
    assert row is not None
    return int(row[0])


def oldest(cursor: Cursor, runs: list[int], count: int, which: Which = "any") -> list[Old]:
    """Return the oldest ended tasks of these runs, at most `count`.

    Parameters
    ----------
    which
        Only those whose data was not deleted, or those of them whose client has received all
        of its results. ``expendable``: those that are received or have no data.
    """
    return [Old(*row) for row in cursor.execute(_OLDEST[which], [runs, count, count])]


def forget(cursor: Cursor, tasks: list[Old], *, keeps_rows: bool) -> int:
    """Delete tasks, or only their data; return how many still existed."""
    seqs, counts = [task.seq for task in tasks], [task.task_count for task in tasks]
    if keeps_rows:
        return sum(counts) if cursor.execute(_FORGET_DATA, [seqs]).rowcount else 0
    split(cursor, seqs, counts)
    return sum(count for (count,) in cursor.execute(_FORGET, [seqs, counts]))


def split(cursor: Cursor, seqs: list[int], counts: list[int]) -> None:
    """Turn those of these slices into rows that have more than so many tasks."""
    if seqs and cursor.execute(f"SELECT {HAS_SLICES}".encode()).fetchone() == (True,):
        cursor.execute(_SPLIT, [seqs, counts])
