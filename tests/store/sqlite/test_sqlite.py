from __future__ import annotations

import sqlite3
import threading
from contextlib import closing
from pathlib import Path

import pytest
from helpers_store import ME, F, end, submission, tid, whole
from helpers_systems import is_private

from parallelz.ids import Digest
from parallelz.options.history import HistoryOptions
from parallelz.store import tables
from parallelz.store.interface import StoreError
from parallelz.store.query import KEYS
from parallelz.store.record import AbsenceRecord, FunctionRecord
from parallelz.store.sqlite import file as history_file
from parallelz.store.sqlite import limits
from parallelz.store.sqlite.store import SqliteStore


def test_what_was_applied_is_there_after_a_restart(tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "db")) as store:
        store.apply([submission(1), end(1)])
        before = whole(store, [tid(1)])
    with closing(SqliteStore(tmp_path / "db")) as store:
        assert whole(store, [tid(1)]) == before


@pytest.mark.posix(reason="on Windows, SQLite's own files inherit from the folder")
def test_the_file_is_for_its_owner_only(tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "db")) as store:
        store.apply([submission(1)])
        private = {path.name: is_private(path) for path in tmp_path.iterdir()}
    assert private == {"db": True, "db-wal": True, "db-shm": True}


def test_another_process_may_read_meanwhile(tmp_path: Path) -> None:
    with (
        closing(SqliteStore(tmp_path / "db")) as store,
        closing(sqlite3.connect(tmp_path / "db")) as reader,
    ):
        store.apply([submission(1)])
        cursor = reader.execute("SELECT msg_id FROM tasks")
        store.apply([submission(2)])
        assert cursor.fetchall() == [(tid(1),)]


def test_a_batch_is_kept_as_a_whole_or_not_at_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(SqliteStore(tmp_path / "db")) as store:
        monkeypatch.setattr(tables, "_PUT_ABSENT", "UPDATE nothing")
        with pytest.raises(StoreError, match="syntax error"):
            store.apply([submission(1), end(2), AbsenceRecord(ME)])
        assert store.history() == []
        store.apply([submission(3)])
        assert store.history() == [tid(3)]


def test_a_missing_directory_is_named(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match="nowhere"):
        SqliteStore(tmp_path / "nowhere" / "db")


def test_a_database_of_a_newer_version_is_left_alone(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "db")) as db:
        db.execute("PRAGMA user_version = 99")
    with pytest.raises(StoreError, match="newer parallelz"):
        SqliteStore(tmp_path / "db")


def test_lookups_by_id_and_by_time_use_an_index(tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "db")) as store:
        plans: list[str] = []
        db = store._connected()
        db.set_trace_callback(plans.append)
        store.status([tid(1)])
        store.query({"submitted": {"$gt": 3}})
        store.query({"msg_id": tid(1)})
        db.set_trace_callback(None)
        for plan in plans:
            steps = db.execute(f"EXPLAIN QUERY PLAN {plan}").fetchall()
            assert any(step[3].startswith("SEARCH task_rows") for step in steps)
            assert not any(
                step[3].startswith(("SCAN task_rows", "SCAN slices")) for step in steps
            )


def test_every_key_can_be_asked_of_the_database(tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "db")) as store:
        store.apply([submission(1)])
        (record,) = store.query({}, list(KEYS))
        assert set(record) == set(KEYS)


def test_a_payload_survives_that_someone_tidies_the_file_up(tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "db")) as store:
        for number in range(5):
            store.apply([submission(number), end(number, data=bytes([number]) * 10_000)])
        store.purge([tid(0), tid(2)])
    with closing(sqlite3.connect(tmp_path / "db")) as db:
        db.execute("VACUUM")
    with closing(SqliteStore(tmp_path / "db")) as store:
        results = store.query({}, ["data"])
        assert [record["data"] for record in results] == [
            bytes([number]) * 10_000 for number in (1, 3, 4)
        ]


def test_large_payloads_are_in_a_table_of_their_own(tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "db")) as store:
        store.apply([submission(1, data=b"a" * 9000), end(1, data=b"r" * 8192), submission(2)])
        with closing(sqlite3.connect(tmp_path / "db")) as db:
            assert db.execute("SELECT msg_id, part, length(data) FROM payloads").fetchall() == [
                (tid(1), 0, 9000)
            ]
            rows = db.execute("SELECT length(payload), length(data) FROM tasks").fetchall()
            assert rows == [(None, 8192), (9, None)]
        store.apply([end(2)])
        store.purge()
        with closing(sqlite3.connect(tmp_path / "db")) as db:
            assert db.execute("SELECT count(*) FROM payloads").fetchone() == (0,)


def test_what_comes_again_does_not_change_a_payload(tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "db")) as store:
        for size in (20_000, 10, 30_000, 20_000):
            fill = bytes([size % 251])
            store.apply([submission(1, data=fill * size), end(1, data=fill * size)])
        (record,) = whole(store, [tid(1)])
        assert record["payload"] == record["data"] == bytes([20_000 % 251]) * 20_000


def test_a_file_shrinks_when_much_is_forgotten(tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "db")) as store:
        for number in range(50):
            store.apply([submission(number), end(number, data=b"r" * 100_000)])
        while store.cull(HistoryOptions(max_bytes=1_000_000), 0.0):
            pass
        kept = store.query({}, ["data"])
        assert 5 <= sum(record["data"] is not None for record in kept) <= 10
    assert (tmp_path / "db").stat().st_size < 1_500_000


def test_functions_that_no_task_uses_make_room_before_tasks_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "DEFINITIONS_BYTES_MAX", 1_000_000)
    monkeypatch.setattr(limits, "FUNCTIONS_BYTES_MIN", 500_000)

    digests = [F, *(Digest(bytes([number])) for number in range(100))]
    functions = [FunctionRecord(digest, "f", b"f" * 100_000) for digest in digests]
    with closing(SqliteStore(tmp_path / "db")) as store:
        store.apply([*functions, submission(1), end(1)])
        store.apply([functions[1]])
        while store.cull(HistoryOptions(max_bytes=5_000_000), 0.0):
            pass
        assert store.history() == [tid(1)]
        kept = {function.digest for function in store.functions(digests)}
    # What the task uses, and the latest ones, of which the controller sends none again.
    assert {F, digests[1], digests[-1]} <= kept
    assert 20 <= len(kept) <= 25
    assert (tmp_path / "db").stat().st_size < 4_000_000


def test_how_many_tasks_there_are_is_counted_again_when_others_delete_some(
    tmp_path: Path,
) -> None:
    with closing(SqliteStore(tmp_path / "db")) as store:
        for number in range(20):
            store.apply([submission(number), end(number)])
        assert store.cull(HistoryOptions(max_count=15), 0.0) == 5
        with closing(sqlite3.connect(tmp_path / "db", isolation_level=None)) as db:
            db.execute("DELETE FROM tasks WHERE rowid > 15")
        store.apply([submission(30), end(30)])
        assert store.cull(HistoryOptions(max_count=10), 0.0) == 1
        assert store.cull(HistoryOptions(max_count=10), 0.0) == 0
        store.purge()
        store.apply([submission(31), end(31)])
        assert store.cull(HistoryOptions(max_count=1), 0.0) == 0


def test_looking_for_what_to_forget_or_restore_uses_an_index(tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "db")) as store:
        store.apply([submission(1), end(1)])
        db = store._connected()
        plans: list[str] = []
        db.set_trace_callback(plans.append)
        store.cull(HistoryOptions(max_age_s=1e9, max_count=10, max_bytes=10**9), 0.0)
        store.pending(0, 1000)
        db.set_trace_callback(None)
        for plan in plans:
            steps = db.execute(f"EXPLAIN QUERY PLAN {plan}").fetchall()
            assert not any(step[3] == "SCAN tasks" for step in steps), plan


def test_the_log_does_not_start_over_while_a_checkpoint_begins(tmp_path, monkeypatch) -> None:
    """SQLite before 3.51.3 may then skip transactions in the next checkpoint."""
    begun, written, run = threading.Event(), threading.Event(), history_file._checkpoint

    def pause(statement):
        if "wal_checkpoint" in statement:
            begun.set()
            written.wait(60)

    def run_with_pause(db, *others):
        db.set_trace_callback(pause)
        return run(db, *others)

    monkeypatch.setattr(history_file, "_checkpoint", run_with_pause)
    with closing(SqliteStore(tmp_path / "db")) as store:
        store.apply([submission(1)])
        header = (tmp_path / "db-wal").read_bytes()[:32]  # changes when the log starts over
        store.rest()
        assert begun.wait(60)
        store._connected().execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
        store.apply([end(1)])
        written.set()
        assert (tmp_path / "db-wal").read_bytes()[:32] == header


def test_recording_and_queries_continue_during_a_checkpoint(tmp_path, monkeypatch) -> None:
    disk, run = threading.Event(), history_file._checkpoint
    monkeypatch.setattr(history_file, "_checkpoint", lambda *dbs: disk.wait(60) and run(*dbs))
    with closing(SqliteStore(tmp_path / "db")) as store:
        store.hurry()
        store.apply([submission(1)])
        before_bytes = (tmp_path / "db").stat().st_size
        store.rest()
        store.apply([FunctionRecord(F, "f", bytes(1_000_000)), end(1)])
        assert store.status([tid(1)]) == {tid(1): "ok"}
        assert (tmp_path / "db").stat().st_size == before_bytes
        has_rested = store.rest()
        disk.set()
        store._checkpointer.wait()
        assert (tmp_path / "db").stat().st_size > 1_000_000
        assert not has_rested


def test_the_log_is_shortened_when_a_reader_has_left(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("parallelz.store.sqlite.store.LOG_BYTES", 500_000)
    path, log = tmp_path / "db", tmp_path / "db-wal"

    def rests() -> bool:
        store._checkpointer.wait()
        return store.rest()

    with closing(SqliteStore(path)) as store, closing(sqlite3.connect(path)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM tasks").fetchall()
        store.hurry()
        store.apply([FunctionRecord(F, "f", bytes(1_000_000))])
        nbytes = log.stat().st_size
        assert not any(rests() for _ in range(5))
        assert log.stat().st_size == nbytes > 1_000_000
        reader.rollback()
        assert any(rests() for _ in range(3))
        assert log.stat().st_size <= 500_000


def test_another_writer_is_no_trouble_for_a_store_that_rests(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(history_file, "BUSY_TIMEOUT_S", 0.01)
    path = tmp_path / "db"
    with closing(SqliteStore(path)) as store, closing(sqlite3.connect(path)) as other:
        store.rest()
        store._checkpointer.wait()
        other.execute("BEGIN IMMEDIATE")
        assert store.rest()
