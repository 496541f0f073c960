"""Groups failed tasks by cause, so that a thousand equal errors are one line."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable
from typing import cast

import msgspec

from parallelz.client.performance import failed_items
from parallelz.client.wire.queries import Record
from parallelz.dashboard import map_indices
from parallelz.protocol.causes import MESSAGE_LENGTH_MAX, Cause, cause_in, group_failures
from parallelz.protocol.states import LOST

KEYS = (*map_indices.KEYS, *failed_items.KEYS, "engine_id", "host", "completed")
EXAMPLES_COUNT_MAX = 5
PLACES_COUNT_MAX = 5


class Failure(msgspec.Struct):
    """A summary of the failed tasks that have the same function and cause.

    `cause` is the message of the latest task, and `key` identifies the group in URLs.
    """

    function: str
    error: str
    cause: str
    count: int
    first_s: float | None
    last_s: float | None
    task_ids: list[str]  # examples, the latest first
    engines: list[tuple[int, int]]  # ids and numbers of tasks, the most frequent first
    hosts: list[tuple[str, int]]
    engine_count: int
    host_count: int
    key: str
    has_items: bool  # some are items of chunks, not whole tasks
    offset: int | None  # of the latest one in its chunk
    lost_count: int  # those that may have run, although no engine is known


def group(records: Iterable[Record]) -> list[Failure]:
    """Group failed tasks by function and error, and return the largest group first.

    `records` are the tasks from the history, with `KEYS`, the latest first.
    """
    return [_failure(*each) for each in group_failures(records, cause_in).items()]


def members(records: Iterable[Record], key: str) -> list[Record]:
    """Return the failed tasks that have one cause, in order of submission.

    `key` is that group's `Failure.key`, and `records` are all failed tasks, the latest first.
    An unknown key gives an empty list.
    """
    groups = group_failures(records, cause_in)
    return next((some[::-1] for cause, some in groups.items() if _key_of(cause) == key), [])


def _key_of(cause: Cause) -> str:
    return hashlib.sha256(ascii(tuple(cause)).encode()).hexdigest()[:12]


def _failure(cause: Cause, records: list[Record]) -> Failure:
    latest = records[0]
    times_s = [t for t in (r["completed"] for r in records) if isinstance(t, float | int)]
    engines = Counter(r["engine_id"] for r in records if r["engine_id"] is not None)
    hosts = Counter(r["host"] for r in records if r["host"])
    return Failure(
        cause.function,
        cause.error,
        str(latest["evalue"] or "")[:MESSAGE_LENGTH_MAX],
        len(records),
        min(times_s, default=None),
        max(times_s, default=None),
        [*dict.fromkeys(str(record["msg_id"]) for record in records[:EXAMPLES_COUNT_MAX])],
        cast("list[tuple[int, int]]", engines.most_common(PLACES_COUNT_MAX)),
        cast("list[tuple[str, int]]", hosts.most_common(PLACES_COUNT_MAX)),
        len(engines),
        len(hosts),
        _key_of(cause),
        any(record.get("offset") is not None for record in records),
        latest.get("offset"),
        sum(record["status"] == LOST for record in records),
    )
