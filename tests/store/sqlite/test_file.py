"""A history on a network file system, whose type is faked."""

import shutil
import sqlite3
from contextlib import closing

import pytest
from helpers_store import end, submission, tid

from parallelz.store.interface import StoreError
from parallelz.store.sqlite import file
from parallelz.store.sqlite.reader import SqliteReader
from parallelz.store.sqlite.store import SqliteStore
from parallelz.system.files.mounts import Mount


@pytest.fixture(autouse=True)
def on_nfs(monkeypatch):
    monkeypatch.setattr(file, "mount_of", lambda path: Mount("nfs4"))
    monkeypatch.setattr(file, "BUSY_TIMEOUT_S", 0)


def names(directory):
    return sorted(path.name for path in directory.iterdir())


def task_ids(path):
    return [each["msg_id"] for each in SqliteReader(path).query({}, ["msg_id"])]


@pytest.mark.parametrize("is_new", [True, False])
def test_the_recorder_shares_no_memory_and_locks_others_out(is_new, tmp_path):
    path = tmp_path / "db"
    if not is_new:
        SqliteStore(path).close()
    with closing(SqliteStore(path)) as store:
        store.apply([submission(1), end(1)])
        assert names(tmp_path) == ["db", "db-wal"]
        with pytest.raises(StoreError, match="locked"):
            task_ids(path)
        with (
            pytest.raises(sqlite3.OperationalError),
            closing(sqlite3.connect(path, timeout=0)) as other,
        ):
            other.execute("SELECT * FROM tasks")
        store.apply([submission(2), end(2)])
    assert task_ids(path) == [tid(1), tid(2)]


def test_a_reader_creates_no_file_and_does_not_delay_the_next_recorder(tmp_path):
    SqliteStore(tmp_path / "db").close()
    with SqliteReader(tmp_path / "db")._tables():
        assert names(tmp_path) == ["db"]
        SqliteStore(tmp_path / "db").close()


def test_a_reader_sees_the_last_records_of_a_killed_recorder(tmp_path):
    (tmp_path / "live").mkdir()
    with closing(SqliteStore(tmp_path / "live" / "db")) as store:
        store.apply([submission(1), end(1)])
        killed = shutil.copytree(tmp_path / "live", tmp_path / "killed")
    assert task_ids(killed / "db") == [tid(1)]
    assert names(killed) == ["db"]
