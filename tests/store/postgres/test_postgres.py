"""What PostgreSQL does differently, and the ways in which a server fails."""

from __future__ import annotations

import itertools
import math
import operator
import os
import random
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import msgspec
import pytest
from helpers_postgres import PostgresServer, new_database
from helpers_store import (
    E0,
    ME,
    RUN,
    SIGNER,
    F,
    end,
    engine_record,
    map_submission,
    submission,
    tid,
)

from parallelz.ids import EngineId, SessionId, TaskId
from parallelz.options.history import HistoryOptions
from parallelz.protocol.error_info import ErrorInfo
from parallelz.protocol.messages import (
    AskHistory,
    Reply,
    StoreRecords,
    SubmitTask,
    TaskEnded,
    TaskOptions,
)
from parallelz.store import recorder
from parallelz.store.interface import RecordError, Run, StoreError
from parallelz.store.query import parse
from parallelz.store.record import EndRecord, Record, SubmissionRecord, encode
from parallelz.store.recorder import Recorder

pytestmark = pytest.mark.service

if not os.environ.get("PARALLELZ_REQUIRE_SERVICES"):
    pytest.importorskip("psycopg", exc_type=ImportError)
import psycopg  # noqa: E402 - not everywhere installed

from parallelz.store.postgres import schema  # noqa: E402
from parallelz.store.postgres import store as postgres  # noqa: E402
from parallelz.store.postgres.store import PostgresStore  # noqa: E402


@pytest.fixture
def url(postgres_server: PostgresServer) -> Iterator[str]:
    with new_database(postgres_server) as address:
        yield address


def opened_by(url: str, run: str = "first", cluster: str = "mine") -> PostgresStore:
    store = PostgresStore(url, SIGNER)
    store.begin_run(Run(run, cluster), 10.0)
    return store


@pytest.fixture
def store(url: str) -> Iterator[PostgresStore]:
    with closing(opened_by(url)) as opened:
        yield opened


def ended(number: int, **fields: Any) -> Record:
    message = TaskEnded(tid(number), "ok", EngineId(0), **{"data": b"result", **fields})
    return EndRecord(message, E0, 2.0)


def numbers(records: list[dict[str, object]]) -> list[int]:
    return [int(str(record["msg_id"]).rpartition("-")[2]) for record in records]


def administer(url: str, statement: str) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(statement.encode())


def backend_pid(store: PostgresStore) -> int:
    assert store._connection is not None
    return store._connection.info.backend_pid


# -- values --------------------------------------------------------------------------------


def test_texts_that_cannot_be_stored_are_mended_and_stop_no_others(
    store: PostgresStore,
) -> None:
    odd = TaskId("\ud800\0-7")
    unfit = SubmissionRecord(SessionId("\ud800\0"), SubmitTask(odd, F, 1.0, b"x"), "f\0g", 1.0)
    store.apply([submission(1), unfit, ended(1, error=ErrorInfo("\0", "a\udfffb"))])
    assert store.query({}, ["client_uuid", "name", "error"]) == [
        {"msg_id": tid(1), "client_uuid": ME, "name": "f", "error": "\ufffd: a\ufffdb"},
        {
            "msg_id": "\ufffd\ufffd-7",
            "client_uuid": "\ufffd\ufffd",
            "name": "f\ufffdg",
            "error": None,
        },
    ]


def test_ids_that_become_the_same_do_not_stop_a_batch(store: PostgresStore) -> None:
    clashing = [
        SubmissionRecord(ME, SubmitTask(TaskId(f"{char}-1"), F, 1.0, b"x"), "f", 1.0)
        for char in ("\0", "\ud800", "\ufffd")
    ]
    store.apply([*clashing, submission(1)])
    assert store.history() == ["\ufffd-1", tid(1)]


def test_numbers_that_do_not_fit_and_what_is_none_are_missing(store: PostgresStore) -> None:
    for number, count in ((1, 2**63), (2, -(2**63) - 1), (3, 2**63 - 1)):
        store.apply([submission(number, submitted_s=math.nan)])
        store.apply([ended(number, retries=count, started_s=math.nan, completed_s=math.inf)])
    records = store.query({}, ["submitted", "started", "completed", "retries"])
    assert [record["retries"] for record in records] == [None, None, 2**63 - 1]
    for record in records:
        assert (record["submitted"], record["started"]) == (None, None)
        assert record["completed"] == math.inf


COMPARED: list[float] = [
    *(2**53 + difference for difference in (-1, 0, 1, 2)),
    *(-(2**53) - difference for difference in (-1, 0, 1, 2)),
    *(2**63 - 1, -(2**63), 1e300, -1e300, 0.5, -0.0, math.inf, -math.inf),
]
MEANINGS: dict[str, Callable[[float, float], bool]] = {
    "$lt": operator.lt,
    "$lte": operator.le,
    "$gt": operator.gt,
    "$gte": operator.ge,
    "$eq": operator.eq,
    "$in": operator.eq,
}


@pytest.mark.parametrize("key", ["retries", "started"])
def test_numbers_are_compared_as_python_does(store: PostgresStore, key: str) -> None:
    known = {1: 0, 2: 1, 3: 2**53, 4: 2**62}
    if key == "retries":
        known |= {5: 2**53 + 1, 6: 2**63 - 1}
        store.apply([ended(number, retries=count) for number, count in known.items()])
    else:
        del known[1]  # a time of 0 is none
        known |= {5: -1, 6: -(2**53), 7: -(2**62)}
        store.apply([ended(n, started_s=float(time)) for n, time in known.items()])
    for value, (name, holds) in itertools.product(COMPARED, MEANINGS.items()):
        query = {key: {name: [value, None] if name == "$in" else value}}
        expected = [number for number, count in known.items() if holds(count, value)]
        assert numbers(store.query(query, [], order=[])) == expected, query


def test_texts_are_sorted_by_code_point_and_what_is_missing_comes_first(
    store: PostgresStore,
) -> None:
    names = ["b", "", "É", "a", "B", "é", "_", "\U0001f600", "\uffff", "aa", "a b"]
    store.apply([submission(number, name=name) for number, name in enumerate(names)])
    store.apply([end(99)])
    found = [record["name"] for record in store.query({}, ["name"], order=["name"])]
    assert found == [None, *sorted(names)]
    found = [record["name"] for record in store.query({}, ["name"], order=["-name"])]
    assert found == [*sorted(names, reverse=True), None]
    assert len(store.query({"name": {"$lt": "a"}})) == len([n for n in names if n < "a"])


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ({"name": {"$regex": r"(?P<x>a)(?P=x)"}}, [2]),
        ({"name": {"$regex": r"(?<!a)b\Z"}}, [4]),
        ({"name": {"$not": {"$regex": "^a"}}}, [4, 5]),
        ({"$not": {"name": {"$regex": "a"}, "status": "pending"}}, [4, 5]),
        ({"$or": [{"name": {"$regex": "^$"}}, {"name": "b"}]}, [4]),
        ({"name": {"$regex": "(?i)A", "$ne": "aa"}}, [1, 3]),
        ({"$not": {"$not": {"name": {"$regex": "b"}}}}, [3, 4]),
    ],
)
def test_patterns_are_those_of_python(
    store: PostgresStore, query: dict[str, object], expected: list[int]
) -> None:
    for number, name in enumerate(["a", "aa", "ab", "b"], 1):
        store.apply([submission(number, name=name)])
    store.apply([end(5)])
    assert numbers(store.query(query, [], order=[])) == expected
    assert numbers(store.query(query, [], order=["-msg_id"], limit=1)) == expected[-1:]
    assert store.delete(parse(query)) == len(expected)
    assert store.query(query) == []


# -- the database --------------------------------------------------------------------------


@pytest.mark.parametrize("level", ["read committed", "serializable"])
def test_clusters_that_start_at_the_same_time_make_the_tables_once(
    url: str, level: str
) -> None:
    name = psycopg.conninfo.conninfo_to_dict(url)["dbname"]
    administer(url, f"ALTER DATABASE {name} SET default_transaction_isolation = '{level}'")
    with ThreadPoolExecutor(8) as pool:
        stores = list(pool.map(opened_by, [url] * 8, map(str, range(8))))
    for number, opened in enumerate(stores):
        opened.apply([submission(number)])
    assert len(stores[0].history()) == 8
    for opened in stores:
        opened.close()


def test_other_things_in_the_database_do_not_matter(url: str) -> None:
    administer(url, "CREATE TABLE tasks (a integer); CREATE TABLE version (b integer)")
    with closing(opened_by(url)) as opened:
        opened.apply([submission(1)])
        assert opened.history() == [tid(1)]


def test_what_version_1_remembered_is_still_there_and_has_no_tags(url: str) -> None:
    first = "CREATE SCHEMA parallelz; SET search_path = parallelz;" + schema._FIRST
    administer(
        url,
        f"{first}; CREATE TABLE version (version integer NOT NULL);"
        " INSERT INTO version VALUES (1);"
        f" INSERT INTO tasks (run, msg_id, status) VALUES (1, '{tid(1)}', 'ok')",
    )
    with closing(opened_by(url)) as opened:
        opened.apply([submission(2, options=TaskOptions(tags={"run": 1}))])
        assert opened.query({}, ["tags"]) == [
            {"msg_id": tid(1), "tags": None},
            {"msg_id": tid(2), "tags": {"run": 1}},
        ]


def test_tables_of_a_newer_parallelz_are_left_alone(url: str) -> None:
    PostgresStore(url, SIGNER).close()
    administer(url, "UPDATE parallelz.version SET version = 99")
    with pytest.raises(StoreError, match="its tables have version 99"):
        PostgresStore(url, SIGNER)


def test_a_database_that_cannot_hold_every_text_is_refused(
    postgres_server: PostgresServer,
) -> None:
    options = "ENCODING 'LATIN1' TEMPLATE template0"
    with (
        new_database(postgres_server, options) as url,
        pytest.raises(StoreError, match=r"LATIN1.*createdb --encoding=UTF8"),
    ):
        PostgresStore(url, SIGNER)


def test_who_may_not_make_tables_may_use_those_there_are(
    url: str, postgres_server: PostgresServer
) -> None:
    name = url.partition("@/")[2].partition("?")[0]
    theirs = postgres_server.url(name, user="guest")
    administer(url, "CREATE ROLE guest LOGIN")
    try:
        with pytest.raises(StoreError, match="permission denied"):
            PostgresStore(theirs, SIGNER)
        PostgresStore(url, SIGNER).close()
        administer(
            url,
            "GRANT USAGE ON SCHEMA parallelz TO guest;"
            "GRANT ALL ON ALL TABLES IN SCHEMA parallelz TO guest",
        )
        with closing(opened_by(theirs)) as opened:
            opened.apply([submission(1), map_submission(2, ITEMS)])
        assert answer(url, "SELECT to_regclass('parallelz.task_rows')") is None
        with closing(opened_by(url)) as owner, closing(opened_by(theirs)) as opened:
            owner.apply([map_submission(7, ITEMS)])
            opened.apply([map_submission(12, ITEMS)])
            assert opened.history() == [*map(tid, range(1, 17))]
        assert answer(theirs, "SELECT count(*) FROM parallelz.tasks") == 16
        assert answer(theirs, "SELECT count(count) FROM parallelz.task_rows") == 2
    finally:
        administer(url, "DROP OWNED BY guest; DROP ROLE guest")


# -- slices --------------------------------------------------------------------------------

ITEMS = [b"a", b"b", b"c", b"d", b"e"]


def answer(url: str, statement: str) -> Any:
    with psycopg.connect(url) as connection:
        return connection.execute(statement.encode()).fetchall()[0][0]


def test_a_map_is_one_row_also_for_a_cluster_that_was_connected_before(
    store: PostgresStore, url: str
) -> None:
    with closing(opened_by(url, "theirs", "their cluster")) as others:
        store.apply([submission(0), map_submission(1, ITEMS)])
        others.apply([submission(6)])
        assert numbers(others.query({}, [], order=[])) == [*range(7)]
    assert answer(url, "SELECT count(*) FROM parallelz.task_rows") == 3
    administer(url, "INSERT INTO parallelz.tasks (run, msg_id, status) VALUES (1, 'x-7', 'ok')")
    assert answer(url, "SELECT count(*) FROM parallelz.tasks") == 8
    assert numbers(store.page({}, ["msg_id"], None, None)[0]) == [*range(8)]


@pytest.mark.parametrize(
    "theirs",
    [
        "CREATE VIEW mine AS SELECT * FROM parallelz.tasks",
        "CREATE MATERIALIZED VIEW mine AS SELECT name FROM parallelz.tasks",
        "CREATE TABLE notes (msg_id text REFERENCES parallelz.tasks (msg_id))",
    ],
)
def test_tasks_stay_a_table_if_users_have_built_on_it(
    store: PostgresStore, url: str, theirs: str
) -> None:
    administer(url, theirs)
    store.apply([map_submission(1, ITEMS)])
    assert answer(url, "SELECT to_regclass('parallelz.task_rows')") is None
    assert answer(url, "SELECT count(*) FROM parallelz.tasks") == len(ITEMS)


def test_a_map_does_not_wait_long_for_a_reader_of_the_table(
    store: PostgresStore, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schema, "_TIME_LIMIT", b"SET LOCAL statement_timeout = 200")
    with psycopg.connect(url) as reader:
        reader.execute("SELECT count(*) FROM parallelz.tasks")
        store.apply([map_submission(1, ITEMS)])
    assert len(store.history()) == len(ITEMS)


def test_many_rows_before_and_after_a_slice_keep_their_order(store: PostgresStore) -> None:
    before, after = (map(submission, range(n, n + 100)) for n in (0, 105))
    store.apply([*before, map_submission(100, ITEMS), *after, end(0)])
    assert numbers(store.query({}, [], order=[])) == [*range(205)]


def test_pages_count_the_tasks_of_slices(store: PostgresStore) -> None:
    store.apply([map_submission(first, [b"x"] * 1000) for first in range(0, 12_000, 1000)])
    records, rest = store.page({}, ["msg_id"], None, None)
    others, rest = store.page({}, ["msg_id"], None, rest)
    assert (len(records), numbers(records + others), rest) == (10_000, [*range(12_000)], None)


def test_a_map_with_a_name_that_cannot_be_stored_is_mended(store: PostgresStore) -> None:
    store.apply([msgspec.structs.replace(map_submission(1, ITEMS), name="f\0")])
    assert len(store.query({"name": "f\ufffd"})) == len(ITEMS)


# -- a server that fails -------------------------------------------------------------------


def test_a_recorder_reads_what_the_server_still_commits_for_the_last_one(
    store: PostgresStore, url: str
) -> None:
    administer(
        url,
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql"
        " AS 'BEGIN PERFORM pg_sleep(1); RETURN NULL; END';"
        " CREATE CONSTRAINT TRIGGER slow AFTER INSERT ON parallelz.tasks INITIALLY DEFERRED"
        " FOR EACH ROW EXECUTE FUNCTION slow()",
    )
    is_sleeping = b"SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    with ThreadPoolExecutor() as pool, psycopg.connect(url, autocommit=True) as watcher:
        writing = pool.submit(store.apply, [submission(1)])
        while not (writing.done() or watcher.execute(is_sleeping).fetchall()):
            time.sleep(0.01)
        with closing(opened_by(url)) as following:
            assert numbers(following.pending(0, 1000)[0]) == [1]


def test_a_server_that_stops_loses_nothing(
    store: PostgresStore, postgres_server: PostgresServer
) -> None:
    store.apply([submission(1), submission(2), end(1)])
    postgres_server.stop("immediate")
    try:
        for _ in range(2):
            with pytest.raises(StoreError):
                store.apply([end(2), submission(3)])
        with pytest.raises(StoreError, match="connection"):
            store.history()
    finally:
        postgres_server.start()
    store.apply([end(2), submission(3)])
    assert store.status([tid(1), tid(2), tid(3)]) == {
        tid(1): "ok",
        tid(2): "ok",
        tid(3): "pending",
    }


def test_a_connection_that_is_ended_is_made_again(store: PostgresStore, url: str) -> None:
    administer(url, f"SELECT pg_terminate_backend({backend_pid(store)}, 10000)")
    store.apply([submission(1)])
    administer(url, f"SELECT pg_terminate_backend({backend_pid(store)}, 10000)")
    assert store.history() == [tid(1)]


def test_no_setting_outlives_its_transaction(store: PostgresStore, url: str) -> None:
    """A pooler would pass it on to another program."""
    store.history()
    changed = "SELECT name FROM pg_settings WHERE source = 'session'"
    changed += " AND name <> 'transaction_isolation'"  # each transaction begins with its own
    assert store._connection.execute(changed).fetchall() == [("client_encoding",)]


def test_a_server_that_is_frozen_is_not_waited_for(
    store: PostgresStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(postgres, "BEGIN_TIMEOUT_S", 0.2)
    pid = backend_pid(store)
    os.kill(pid, signal.SIGSTOP)
    try:
        with pytest.raises(StoreError, match="has not answered within"):
            store.apply([submission(1)])
    finally:
        os.kill(pid, signal.SIGCONT)
    monkeypatch.undo()
    store.apply([submission(1)])
    assert store.history() == [tid(1)]


def test_tables_that_are_locked_are_not_waited_for(
    store: PostgresStore, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(postgres, "TIMEOUT_S", 0.2)
    with psycopg.connect(url) as other:
        other.execute("LOCK TABLE parallelz.tasks")
        with pytest.raises(StoreError, match="has not answered within"):
            store.apply([submission(1)])
    monkeypatch.undo()
    store.apply([submission(1)])
    assert store.history() == [tid(1)]


def test_a_backlog_is_written_in_transactions_that_a_slow_server_can_finish(url: str) -> None:
    count, data = 12, b"x" * 1_000_000
    records = [each for n in range(count) for each in (submission(n), end(n, data=data))]
    with closing(Recorder(lambda: PostgresStore(url, SIGNER), RUN)) as made:
        assert made.handle([StoreRecords([*map(encode, records)])], 0.0) == []
    with psycopg.connect(url) as db:
        ended = "SELECT count(*) FROM parallelz.tasks WHERE status = 'ok' GROUP BY xmin::text"
        assert db.execute(ended).fetchall() == [(4,)] * 3


def test_a_question_that_the_server_does_not_answer_ends_in_time(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    ask = AskHistory(1, "history", msgspec.msgpack.encode({}))
    made = Recorder(lambda: PostgresStore(url, SIGNER), RUN)

    def error(now_s: float) -> ErrorInfo | None:
        ((reply, _),) = made.handle([ask], now_s)
        assert isinstance(reply, Reply)
        return reply.error

    with closing(made), psycopg.connect(url) as other:
        assert error(0.0) is None
        other.execute("LOCK TABLE parallelz.tasks")
        monkeypatch.setattr(recorder, "ANSWER_S", 0.1)
        late = error(1.0)
        monkeypatch.undo()
        assert late is not None
        assert "stopped after 0.1 s" in late.evalue
        other.rollback()
        assert error(2.0) is None


def test_tables_that_are_dropped_are_made_again(store: PostgresStore, url: str) -> None:
    store.apply([submission(1)])
    administer(url, "DROP SCHEMA parallelz CASCADE")
    with pytest.raises(StoreError, match="does not exist"):
        store.apply([submission(2)])
    store.apply([submission(2)])
    assert store.history() == [tid(2)]


def test_a_server_that_is_not_there_is_said_without_the_password() -> None:
    with pytest.raises(StoreError, match="connection") as caught:
        PostgresStore("postgresql://scott:tiger@/db?host=/nonexistent&port=1", SIGNER)
    assert "tiger" not in f"{caught.value} {caught.value.__cause__!r}"


# -- clusters that share a database --------------------------------------------------------


@pytest.fixture
def others(url: str, store: PostgresStore) -> Iterator[PostgresStore]:
    """Return a store of another cluster, in the same database."""
    with closing(opened_by(url, "theirs", "their cluster")) as opened:
        yield opened


def restored(store: PostgresStore) -> list[object]:
    return [task["msg_id"] for task in store.pending(0, 1_000_000)[0]]


def test_a_run_takes_up_only_its_own(store: PostgresStore, others: PostgresStore) -> None:
    store.apply([engine_record(), submission(1), submission(2), end(1)])
    others.apply([submission(3)])
    assert (restored(store), restored(others)) == ([tid(2)], [tid(3)])
    assert [info.session_id for info in store.engines()[0]] == [E0]
    assert others.engines() == ([], 0)
    assert len(others.history()) == 3


def test_a_run_that_begins_ends_only_what_its_cluster_left(
    store: PostgresStore, others: PostgresStore, url: str
) -> None:
    store.apply([submission(1)])
    others.apply([submission(2)])
    again = PostgresStore(url, SIGNER)
    assert again.begin_run(Run("first", "mine"), 20.0) == 0
    assert again.begin_run(Run("second", "mine"), 20.0) == 1
    again.close()
    assert store.status([tid(1), tid(2)]) == {tid(1): "lost", tid(2): "pending"}
    assert others.end_run(30.0) == 1
    assert others.query({"status": "lost"}, ["completed"], order=["completed"]) == [
        {"msg_id": tid(1), "completed": 20.0},
        {"msg_id": tid(2), "completed": 30.0},
    ]


def test_a_cluster_in_a_directory_whose_name_is_no_text_has_a_name(url: str) -> None:
    with closing(opened_by(url, cluster="/home/\udcff")) as opened:
        opened.apply([submission(1)])
        assert restored(opened) == [tid(1)]


def test_a_run_goes_on_in_tables_that_were_made_again(store: PostgresStore, url: str) -> None:
    administer(url, "DROP SCHEMA parallelz CASCADE")
    with pytest.raises(StoreError):
        store.apply([submission(1)])
    with closing(opened_by(url, "theirs", "their cluster")):
        store.apply([submission(1)])
        assert restored(store) == [tid(1)]
    with closing(opened_by(url, "second", "mine")) as second:
        assert second.status([tid(1)]) == {tid(1): "lost"}


def test_a_cluster_forgets_only_its_own_tasks(
    store: PostgresStore, others: PostgresStore, url: str
) -> None:
    others.apply([submission(n) for n in (1, 2)] + [end(n) for n in (1, 2)])
    for number in range(3, 9):
        store.apply([submission(number, submitted_s=float(number)), end(number)])
    store.apply([submission(9, submitted_s=0.0)])
    assert store.cull(HistoryOptions(max_count=5), 100.0) == 2
    assert set(store.history()) == {tid(number) for number in (1, 2, 9, 5, 6, 7, 8)}
    with closing(opened_by(url, "second", "mine")) as second:
        second.apply([submission(10, submitted_s=10.0), end(10)])
        assert second.cull(HistoryOptions(max_count=4), 100.0) == 2
        assert second.cull(HistoryOptions(max_count=4), 100.0) == 0
        assert set(second.history()) == {tid(number) for number in (1, 2, 7, 8, 9, 10)}


def test_what_ended_too_long_ago_is_forgotten(store: PostgresStore) -> None:
    store.apply([submission(number) for number in range(4)])
    store.apply([end(n, ended_s=time) for n, time in ((0, 5.0), (1, 50.0), (2, 7.0))])
    assert store.cull(HistoryOptions(max_age_s=80.0), 100.0) == 2
    assert store.history() == [tid(1), tid(3)]


def test_what_takes_too_much_room_is_forgotten(store: PostgresStore) -> None:
    payload = b"x" * 100_000
    for number in range(6):
        store.apply([submission(number, data=payload), end(number, data=payload)])
    assert store.cull(HistoryOptions(max_bytes=500_000), 0.0) == 4
    kept = store.query({}, ["data"])
    assert [record["data"] for record in kept] == [None] * 4 + [payload] * 2
    assert store.cull(HistoryOptions(max_bytes=500_000), 0.0) == 0


def test_what_is_purged_meanwhile_is_not_forgotten_twice(store: PostgresStore) -> None:
    for number in range(30):
        store.apply([submission(number, submitted_s=float(number)), end(number)])
    assert store.cull(HistoryOptions(max_count=25), 0.0) == 5
    store.purge([tid(29), tid(28), tid(27)])
    store.apply([submission(40, submitted_s=40.0), end(40)])
    assert store.cull(HistoryOptions(max_count=24), 0.0) == 0
    assert len(store.history()) == 23


def test_pages_hold_few_payloads(store: PostgresStore) -> None:
    store.apply([submission(number, data=b"x" * 1000) for number in range(100)])
    pages: list[list[object]] = []
    after = 0
    while True:
        tasks, after = store.pending(after, 30_000)
        pages.append([task["msg_id"] for task in tasks])
        if after == 0:
            break
    assert [len(page) for page in pages] == [26, 26, 26, 22]
    assert [task for page in pages for task in page] == [tid(number) for number in range(100)]


def test_a_record_that_no_table_can_hold_is_named_as_such(store: PostgresStore) -> None:
    chance = random.Random(1)
    endless = TaskId("".join(chr(chance.randrange(0x4E00, 0x9FFF)) for _ in range(9000)))
    record = SubmissionRecord(ME, SubmitTask(endless, F, 1.0, b"x"), "f", 1.0)
    with pytest.raises(RecordError, match="index row"):
        store.apply([submission(1), record])
    assert store.history() == []
