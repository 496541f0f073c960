"""The databases store maps by slices, and show the same as a store that has only rows."""

from __future__ import annotations

import contextlib
import sqlite3
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import pytest
from helpers_postgres import new_database
from helpers_store import E0, ME, RUN, SIGNER, F, end, submission, tid
from hypothesis import example, given, settings
from hypothesis import strategies as st
from simulation.dict_store import DictStore

from parallelz.client.performance import past_run
from parallelz.ids import NOWHERE, EngineId, TaskId, number_of
from parallelz.options.history import NO_LIMITS, HistoryOptions
from parallelz.protocol.error_info import ErrorInfo
from parallelz.protocol.messages import BatchEnded, SubmitMap, TaskOptions
from parallelz.protocol.slices import Pickles, RangeCalls, for_message
from parallelz.store import interface, record
from parallelz.store.interface import Run
from parallelz.store.query import KEYS
from parallelz.store.record import Record
from parallelz.store.sqlite.reader import EndedTasks, SqliteReader
from parallelz.store.sqlite.store import SqliteStore

FIRSTS = [0, 7, 95, 1020, 1032]  # ids get longer, and numbers leave a block of the index
LENGTHS = dict(zip(FIRSTS, [6, 12, 9, 12, 3], strict=True))
SINGLE = 6  # the number of a task that belongs to no map
IDS = [tid(SINGLE), *(tid(first + n) for first in FIRSTS for n in range(LENGTHS[first]))]
SIZES = {"small": 3, "wide": 8000, "large": 9000, "frames": 50}


def items_of(kind: str, numbers: Any) -> Any:
    """Return payloads that differ from each other, and are no valid text; and their frames."""
    items = [b"\x80\0%d" % number + b"\xff\0" * (SIZES[kind] // 2) for number in numbers]
    joined = Pickles.of(map(len, items), memoryview(b"".join(items)))
    return for_message(joined if kind == "frames" else items)


def decoded(raw: msgspec.Raw, frames: list[Any]) -> Record:
    (found,) = record.unpacked(record.decode(raw), frames)
    return found


def a_map(first: int, kind: str = "small", label: str = "") -> Record:
    count, frames = LENGTHS[first], []
    if kind == "range":
        items = RangeCalls(first, -7, count)
    else:
        items, frames = items_of(kind.replace("omitted", "small"), range(count))
    options = TaskOptions(label=label) if label else None
    message = SubmitMap(first, F, 1.0 + first, items, options, frame_count=len(frames))
    return decoded(record.submitted(ME, message, "f", frames, 2.0, kind != "omitted"), frames)


def ends(numbers: Any, kind: str = "small", head: bytes = b"", ended_s: float = 4.0) -> Record:
    data, frames = items_of(kind, numbers)
    times_s = [[number + part for number in numbers] for part in (0.25, 0.5)]
    listed = [] if isinstance(numbers, range) else numbers
    message = BatchEnded(numbers[0], EngineId(0), *times_s, data, 1, listed, head, len(frames))
    return decoded(record.batch_ended(ME, message, E0, ended_s), frames)


def aborts(numbers: range) -> Record:
    times_s, data = [0.0] * len(numbers), [b""] * len(numbers)
    message = BatchEnded(numbers[0], NOWHERE, times_s, times_s, data, status="aborted")
    return decoded(record.batch_ended(ME, message, "", 1500.0), [])


def failure(number: int) -> Record:
    return end(number, status="error", data=b"", error=ErrorInfo("KeyError", str(number)))


class Twins:
    """Both stores, which get the same records."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.memory, self.store = DictStore(), self.open()
        self.submissions: dict[int, Record] = {}
        self.run = RUN
        self.both("begin_run", RUN, 0.0)

    def open(self) -> Any:
        return SqliteStore(self.path)

    def sql(self, statement: str, values: Any = ()) -> list[Any]:
        with contextlib.closing(sqlite3.connect(self.path)) as db, db:
            return db.execute(statement, values).fetchall()

    def both(self, method: str, *args: Any, **kwargs: Any) -> Any:
        expected = getattr(self.memory, method)(*args, **kwargs)
        assert getattr(self.store, method)(*args, **kwargs) == expected
        return expected

    def apply(self, steps: list[tuple[Any, ...]]) -> None:
        records = []
        for name, first, *args in steps:
            if name == "submit":  # a client repeats a message as it was
                made = submission(SINGLE) if first == SINGLE else a_map(first, *args)
                records.append(self.submissions.setdefault(first, made))
                continue
            numbers, *args = args
            numbers = [n + first for n in numbers]
            if name == "fail":
                records += map(failure, numbers)
            elif name == "abort":
                records.append(aborts(range(numbers[0], numbers[-1] + 1)))
            elif numbers:
                series = range(numbers[0], numbers[0] + len(numbers))
                records.append(ends(series if numbers == [*series] else numbers, *args))
        self.both("apply", records)

    def purge(self, task_ids: list[TaskId] | None) -> None:
        self.both("purge", task_ids, None)

    def delete_by_sql(self, task_ids: list[TaskId]) -> None:
        marks = ", ".join(["NULL", *"?" * len(task_ids)])
        self.sql(
            f"DELETE FROM tasks WHERE status <> 'pending' AND msg_id IN ({marks})", task_ids
        )
        self.memory.purge(task_ids, None)

    def cull(self, limit: dict[str, Any]) -> None:
        limits = msgspec.structs.replace(NO_LIMITS, **limit)
        for store in (self.memory, self.store):
            while store.cull(limits, 2000.0):
                pass
        left = self.store.status(IDS)
        expected = self.memory.status(IDS)
        assert len(left) == len(expected)
        if left != expected:  # the stores need not agree on which ended tasks are the oldest
            assert "max_count" in limit
            self.purge_all()

    def purge_all(self) -> None:
        assert self.store.purge(None, None) == self.memory.purge(None, None)

    def restart(self, key: str) -> None:
        self.store.close()
        self.store, self.run = self.open(), Run(key, RUN.cluster)
        self.both("begin_run", self.run, 9.0)

    def end_run(self) -> None:
        self.both("end_run", 8.0)

    def query(self, query: dict[str, Any], order: list[str], limit: int | None) -> None:
        self.both("query", query, list(KEYS), order=order, limit=limit)

    def check(self) -> None:
        tasks = self.both("query", {}, list(KEYS), order=[], limit=None)
        assert pending_in(self.store) == pending_in(self.memory)
        assert self.listed_by_sql() == [(task["msg_id"], task["status"]) for task in tasks]

    def listed_by_sql(self) -> list[Any]:
        assert not self.sql(
            "SELECT msg_id FROM slices UNION SELECT msg_id FROM payloads"
            " EXCEPT SELECT msg_id FROM task_rows"
        )
        return self.sql("SELECT msg_id, status FROM tasks ORDER BY rowid")


class PostgresTwins(Twins):
    """The same with an emptied database, whose URL is the `path`."""

    def __init__(self, url: Any) -> None:
        self.path = url
        self.sql("DROP SCHEMA IF EXISTS parallelz CASCADE")
        super().__init__(url)

    def open(self) -> Any:
        from parallelz.store.postgres.store import PostgresStore

        return PostgresStore(self.path, SIGNER)

    def sql(self, statement: str, values: Any = ()) -> list[Any]:
        import psycopg

        with psycopg.connect(self.path, options="-c search_path=parallelz") as db:
            cursor = db.execute(statement.replace("?", "%s"), values)
            return cursor.fetchall() if cursor.description else []

    def listed_by_sql(self) -> list[Any]:
        return self.sql("SELECT msg_id, status FROM tasks ORDER BY seq")


@pytest.fixture(
    scope="module", params=["sqlite", pytest.param("postgresql", marks=pytest.mark.service)]
)
def new_twins(request, tmp_path_factory):
    if request.param == "sqlite":
        yield lambda: Twins(tmp_path_factory.mktemp("slices") / "tasks.sqlite")
    else:
        with new_database(request.getfixturevalue("postgres_server")) as url:
            yield lambda: PostgresTwins(url)


def pending_in(store: Any) -> list[tuple[int, bytes | None]]:
    """Return the number and the arguments of each task that a new controller would restore."""
    tasks, after = [], None
    while after != 0:
        page, after = store.pending(after or 0, 1000)
        for task in page:
            items = enumerate(task.get("items", [task["payload"]]), number_of(task["msg_id"]))
            tasks += [(n, None if task["payload"] is None else item) for n, item in items]
    return tasks


firsts = st.sampled_from(FIRSTS)
places = st.builds(
    lambda start, count: range(start, start + count), st.integers(0, 8), st.integers(1, 14)
) | st.lists(st.integers(0, 14), min_size=1, max_size=8, unique=True)
some_ids = st.lists(st.sampled_from(IDS), max_size=12)
RECORDS = st.one_of(
    st.tuples(
        st.just("submit"),
        st.sampled_from([*FIRSTS, SINGLE]),
        st.sampled_from(["range", "omitted", *SIZES]),
        st.sampled_from(["", "label", "long" * 100]),
    ),
    st.tuples(
        st.just("end"),
        firsts,
        places,
        st.sampled_from(["small", *SIZES]),
        st.sampled_from([b"", b"\x80\x05head\0"]),
        st.sampled_from([1200.0, 1900.0]),
    ),
    st.tuples(st.just("abort"), firsts, st.sampled_from([range(2), range(1, 5), range(14)])),
    st.tuples(st.just("fail"), firsts, st.lists(st.integers(0, 11), min_size=1, max_size=2)),
)
QUERIES = st.one_of(
    st.builds(lambda ids: {"msg_id": {"$in": ids}}, some_ids),
    st.builds(lambda ids: {"msg_id": {"$nin": ids}}, some_ids),
    st.builds(lambda one: {"$or": [{"msg_id": one}, {"status": "ok"}]}, st.sampled_from(IDS)),
    st.builds(lambda s: {"started": {"$gt": s}}, st.sampled_from([3.0, 10.0, 100.0])),
    st.sampled_from([{"completed": None}, {"label": "label"}, {"data_bytes": {"$lt": 100}}]),
    st.just({"msg_id": {"$regex": "[27]$"}}),
)
ORDERS = st.lists(
    st.sampled_from(["started", "-completed", "-submitted", "status"]), max_size=2
)
applied = st.tuples(st.just("apply"), st.lists(RECORDS, min_size=1, max_size=6))
STEPS = st.one_of(
    applied,
    applied.map(tuple),
    st.tuples(st.just("query"), QUERIES, ORDERS, st.none() | st.integers(0, 9)),
    st.tuples(st.just("purge"), st.none() | some_ids),
    st.tuples(st.just("delete_by_sql"), some_ids),
    st.tuples(
        st.just("cull"),
        st.builds(dict, max_count=st.integers(0, 30)) | st.just({"max_age_s": 500.0}),
    ),
    st.tuples(st.just("restart"), st.sampled_from([RUN.key, "second"])) | st.just(("end_run",)),
)
ALL_PENDING = [
    ("submit", first, kind) for first, kind in zip(FIRSTS, ["range", *SIZES], strict=True)
]


@settings(derandomize=True)
@given(
    before=st.lists(st.sampled_from(ALL_PENDING), unique=True),
    steps=st.lists(STEPS, min_size=2, max_size=10),
)
@example(  # a transaction takes the latest slice out, and adds another one
    before=[("submit", 0)], steps=[("apply", [("end", 0, range(3)), ("submit", 7)])]
)
@example(  # an end arrives before its submission
    before=[], steps=[("apply", [("end", 0, range(1)), ("submit", 0), ("submit", 95)])]
)
def test_slices_show_the_same_as_rows(new_twins, before: list[Any], steps: list[Any]) -> None:
    twins = new_twins()
    with contextlib.closing(twins.memory):
        try:
            for name, *args in [("apply", before), *steps]:
                getattr(twins, name)(*args)
                twins.check()
        finally:
            twins.store.close()


@settings(derandomize=True)
@given(batches=st.lists(st.lists(RECORDS, min_size=1, max_size=6), min_size=2, max_size=6))
def test_a_reader_sees_each_end_once(
    tmp_path_factory: pytest.TempPathFactory, batches: list[Any]
) -> None:
    twins = Twins(tmp_path_factory.mktemp("slices") / "tasks.sqlite")
    with contextlib.closing(twins.store):
        reader = SqliteReader(twins.path)
        ended, seen = (
            EndedTasks(reader, reader.runs()[0], ["msg_id"], 1000),
            ended_before(twins),
        )
        assert ended.read() == []
        for batch in [ALL_PENDING[:2], *batches]:
            twins.apply(batch)
            new = [row for row in ended_before(twins) if row not in seen]
            assert ended.read() == new
            seen += new


@settings(derandomize=True)
@given(records=st.lists(RECORDS, min_size=1, max_size=12))
def test_pages_give_a_report_the_same_run_as_a_query(tmp_path_factory, records):
    twins = Twins(tmp_path_factory.mktemp("slices") / "tasks.sqlite")
    with contextlib.closing(twins.store), mock.patch.object(interface, "PAGE_COUNT", 5):
        twins.apply([*ALL_PENDING[:2], *records])
        reader = SqliteReader(twins.path)
        paged = past_run.run_of(interface.scan(reader.page, {}, past_run.KEYS))
    whole = past_run.run_of(twins.memory.query({}, past_run.KEYS))
    assert sorted(paged.tasks, key=repr) == sorted(whole.tasks, key=repr)
    assert paged.counts == whole.counts


def test_an_update_by_sql_changes_only_the_chosen_tasks(new_twins) -> None:
    twins = new_twins()
    chosen = [tid(SINGLE), tid(2), tid(9), tid(10)]
    with contextlib.closing(twins.store):
        twins.apply([("submit", 0, "range"), ("submit", SINGLE), ("submit", 7, "small")])
        twins.apply([("end", 7, range(12))])
        twins.sql("UPDATE tasks SET label = 'kept' WHERE msg_id IN (?, ?, ?, ?)", chosen)
        before, after = (
            store.query({}, list(KEYS), order=[], limit=None)
            for store in (twins.memory, twins.store)
        )
    assert after == [t | {"label": "kept"} if t["msg_id"] in chosen else t for t in before]


def ended_before(twins: Twins) -> list[tuple[Any, ...]]:
    tasks = twins.memory.query({"status": {"$ne": "pending"}}, ["msg_id"], order=[], limit=None)
    return [(task["msg_id"],) for task in tasks]


def test_the_size_limit_takes_the_data_of_old_slices_and_spares_pending_ones(new_twins) -> None:
    count, length = 20, 50
    with contextlib.closing(new_twins().store) as store:
        for first in range(0, count * length, length):
            numbers = range(first, first + length)
            message = SubmitMap(first, F, 1.0, items_of("small", numbers)[0])
            store.apply([record.decode(record.submitted(ME, message, "f", (), 2.0))])
            if first:
                store.apply([ends(numbers, "wide")])
        while store.cull(HistoryOptions(max_bytes=4_000_000), 10.0):
            pass
        tasks = store.query({}, ["status", "data", "payload"], order=[], limit=None)
        assert pending_in(store) == [*enumerate(items_of("small", range(length))[0])]
    assert [task["status"] for task in tasks[length:]] == ["ok"] * (count - 1) * length
    kept = [task["data"] for task in tasks if task["data"] is not None]
    assert 1_000_000 < sum(map(len, kept)) <= 4_000_000
    assert kept == items_of("wide", range(len(tasks) - len(kept), len(tasks)))[0]
    assert all(task["payload"] is None for task in tasks[length : -len(kept)])


def test_items_of_maps_stay_while_their_records_take_less_than_half(new_twins) -> None:
    """As single tasks, so many would take more than half of the room."""
    count, length = 10_000, 500
    with contextlib.closing(new_twins().store) as store:
        for first in range(0, count, length):
            numbers = range(first, first + length)
            message = SubmitMap(first, F, 1.0, items_of("small", numbers)[0])
            submitted = record.decode(record.submitted(ME, message, "f", (), 2.0))
            store.apply([submitted, ends(numbers, "wide" if first < 2 * length else "small")])
        assert store.cull(HistoryOptions(max_bytes=4_000_000), 10.0)
        while store.cull(HistoryOptions(max_bytes=4_000_000), 10.0):
            pass
        assert len(store.history()) == count
