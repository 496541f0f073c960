"""SQL for the runs of a cluster: their pending tasks, engines, sizes and oldest tasks.

Many clusters can share a database. Each of them only continues, ends and deletes its own tasks.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

import msgspec
import psycopg

from parallelz.moved_modules import PICKLE_VERSION
from parallelz.protocol.messages import EngineInfo
from parallelz.store.choice import DEFAULT_BYTES_MAX, HistoryOptions
from parallelz.store.interface import RESTORED_KEYS, EngineChange, Run
from parallelz.store.postgres.connection import Connection
from parallelz.store.postgres.schema import HAS_SLICES
from parallelz.store.postgres.signing import SIGNATURE_COLUMNS
from parallelz.store.rows import DATA_COLUMNS, INT_MAX, PENDING
from parallelz.store.slices import restored_slice

Cursor = psycopg.Cursor[tuple[Any, ...]]
Which = Literal["any", "expendable", "with data", "received"]

PAGE_COUNT_MAX = 10_000
FETCH_COUNT = 32  # few, because their payloads may already fill a page
TASK_BYTES = 500  # approximate size of a task without its payloads and strings
SLICED_BYTES = 100  # the same in a slice

# The update changes nothing, but makes PostgreSQL return the number of a known run.
_PUT_RUN = f"""
INSERT INTO runs (key, cluster, started, pickle_version) VALUES (%b, %b, %b, {PICKLE_VERSION})
ON CONFLICT (key) DO UPDATE SET key = excluded.key RETURNING run, xmax = 0
""".encode()
_END_LOST = f"""
UPDATE task_rows SET status = 'lost', ename = 'ClusterError', evalue = %b, traceback = '',
    completed = %b, received = %b, retries = 0
WHERE status = '{PENDING}' AND run = ANY(%b::bigint[]) RETURNING coalesce(count, 1)
""".encode()
_RUNS = b"SELECT run FROM runs WHERE cluster = %b ORDER BY run"
_STARTS = b"SELECT run, started FROM runs WHERE cluster = %b ORDER BY run DESC"
_LAST_LIMIT = b"""
SELECT max_bytes FROM runs WHERE cluster = %b AND max_bytes IS NOT NULL
ORDER BY run DESC LIMIT 1
"""
_PUT_LIMIT = b"UPDATE runs SET max_bytes = %b WHERE key = %b"
_PENDING_COLUMNS = (*RESTORED_KEYS, "task_signature")
_PENDING = f"""
SELECT seq, range_start, range_step, items, arguments, {", ".join(_PENDING_COLUMNS)}
FROM task_rows WHERE run = %b AND status = '{PENDING}' AND seq > %b ORDER BY seq
""".encode()
_CHANGES = (
    b"SELECT engine_uuid, engine_id, changed, cause FROM engines"
    b" WHERE run = coalesce(%b::bigint, run)"
)
_ENGINES = b"SELECT engine_id, cause, info FROM engines WHERE run = %b ORDER BY engine_id"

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
_FORGET_ABSENT = b"""
DELETE FROM absent_clients WHERE NOT EXISTS (SELECT 1 FROM task_rows
    WHERE msg_id > absent_clients.client_uuid || '-'
    AND msg_id < absent_clients.client_uuid || '.')
"""
_SPLIT = b"""
SELECT split_slice(seq) FROM task_rows JOIN unnest(%b::bigint[], %b::bigint[])
    AS doomed (seq, doomed_count) USING (seq) WHERE count > doomed_count
"""
_FORGET = b"""
DELETE FROM task_rows USING unnest(%b::bigint[], %b::bigint[]) AS doomed (start, doomed_count)
WHERE seq >= start AND seq < start + doomed_count RETURNING coalesce(count, 1)
"""

_decode_info = msgspec.msgpack.Decoder(EngineInfo).decode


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


def put_run(cursor: Cursor, run: Run, started_s: float) -> tuple[int, bool]:
    """Add a run if it is new; return its number and whether it was new."""
    row = cursor.execute(_PUT_RUN, [run.key, run.cluster, started_s]).fetchone()
    assert row is not None
    return row[0], row[1]


def put_limit(cursor: Cursor, run: Run, wanted: HistoryOptions) -> HistoryOptions:
    """Store the size limit of a run, and return its limits; see `Store.settle_limits`."""
    (earlier,) = cursor.execute(_LAST_LIMIT, [run.cluster]).fetchone() or (DEFAULT_BYTES_MAX,)
    limits = wanted.following(earlier or None)
    cursor.execute(_PUT_LIMIT, [min(limits.bytes_max or 0, INT_MAX), run.key])
    return limits


def runs_of(cursor: Cursor, cluster: str) -> list[int]:
    """Return the numbers of all runs of a cluster, the oldest first."""
    return [number for (number,) in cursor.execute(_RUNS, [cluster])]


def starts_of(cursor: Cursor, cluster: str) -> list[tuple[int, float]]:
    """Return the numbers of all runs of a cluster and when they started, the latest first."""
    return [(number, started_s) for number, started_s in cursor.execute(_STARTS, [cluster])]


def changes_of(cursor: Cursor, run: int | None) -> list[EngineChange]:
    """Return when the engines of a run joined or left; None: of all runs."""
    return [EngineChange(*row) for row in cursor.execute(_CHANGES, [run])]


def end_lost(cursor: Cursor, runs: list[int], why: str, now_s: float) -> int:
    """Mark the pending tasks of these runs as lost; return their number."""
    return sum(count for (count,) in cursor.execute(_END_LOST, [why, now_s, now_s, runs]))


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


def engines_of(cursor: Cursor, run: int) -> tuple[list[EngineInfo], int]:
    """Return the present engines of a run, and the first unused engine id."""
    rows = cursor.execute(_ENGINES, [run]).fetchall()
    present = [_decode_info(info) for _, cause, info in rows if cause == ""]
    ids = [engine_id for engine_id, _, _ in rows if engine_id is not None]
    return present, 1 + max(ids, default=-1)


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


def forget_absent(cursor: Cursor) -> None:
    """Delete the absences of clients that have no tasks any more."""
    cursor.execute(_FORGET_ABSENT)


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
