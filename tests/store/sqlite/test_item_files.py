"""The large items of maps are written once, to files that rows refer to."""

import os
import shutil
import sqlite3
from contextlib import closing

import msgspec
import psutil
import pytest
from helpers_store import ME, RUN, F, tid

from parallelz.errors import SerializationError
from parallelz.options.history import HistoryOptions
from parallelz.protocol.buffers import view_of
from parallelz.protocol.messages import AskHistory, BatchEnded, Reply, StoreRecords, SubmitMap
from parallelz.protocol.slices import Pickles
from parallelz.store.interface import DamageError, Run, StoreError
from parallelz.store.record import AbsenceRecord, BatchEndRecord, SubmissionRecord, encode
from parallelz.store.recorder import CULL_PERIOD_S, Recorder
from parallelz.store.restored import MISSING, ended_from
from parallelz.store.rows import ENDED_KEYS
from parallelz.store.sqlite import item_files
from parallelz.store.sqlite.item_files import ItemFiles, files_of
from parallelz.store.sqlite.reader import SqliteReader, up_to_date
from parallelz.store.sqlite.store import SqliteStore
from parallelz.system.files.mounts import Mount

ITEM_BYTES = 100_000
KEPT_COUNT = 300
LIMIT = KEPT_COUNT * ITEM_BYTES


@pytest.fixture
def path(tmp_path):
    (tmp_path / "live").mkdir()
    return tmp_path / "live/db"


@pytest.fixture
def recorder(path):
    with opened(path) as made:
        yield made


def opened(path, run=RUN):
    return closing(Recorder(lambda: SqliteStore(path), run, HistoryOptions(max_bytes=LIMIT)))


def item(number):
    return number.to_bytes(4) * (ITEM_BYTES // 4)


def tell(recorder, record, items=()):
    frames = [b"".join(items)] if items else []
    assert recorder.handle([StoreRecords([encode(record)], len(frames))], 0.0, frames) == []


def submit(recorder, first, items, client=ME):
    sent = SubmitMap(first, F, 1.0, Pickles.of(map(len, items), b""), frame_count=1)
    tell(recorder, SubmissionRecord(client, sent, "f", 1.0), items)


def finish(recorder, first, items, client=ME, head=b""):
    times_s, results = [1.0] * len(items), Pickles.of(map(len, items), b"")
    ended = BatchEnded(first, 0, times_s, times_s, results, head=head, frame_count=1)
    tell(recorder, BatchEndRecord(client, ended, "e", 2.0), items)


def run_tasks(recorder, numbers, client=ME):
    """Record tasks with consecutive numbers, five at a time."""
    for first in numbers[::5]:
        items = [*map(item, range(first, min(first + 5, numbers[-1] + 1)))]
        sent = SubmitMap(first, F, 1.0, [b"argument"] * len(items))
        tell(recorder, SubmissionRecord(client, sent, "f", 1.0))
        finish(recorder, first, items, client)


def ask(recorder, question, **arguments):
    message = AskHistory(1, question, msgspec.msgpack.encode(arguments))
    ((reply, frames),) = recorder.handle([message], 0.0)
    assert reply.error is None
    return msgspec.msgpack.decode(frames[0] if frames else reply.data)


def values(recorder, key):
    return [task[key] for task in ask(recorder, "query", query={}, keys=[key])]


def kept(recorder):
    """Return the numbers of the tasks that still have their results, and check these."""
    results = dict(enumerate(values(recorder, "data")))
    assert all(data in (None, item(number)) for number, data in results.items())
    return [number for number, data in results.items() if data]


def size(path):
    return sum(file.stat().st_size for file in path.parent.iterdir())


def sql(path, statement):
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        return db.execute(statement).fetchall()


def test_items_of_all_sizes_come_back_and_only_large_ones_stay_in_files(path, recorder):
    items = [bytes([n]) * size for n, size in enumerate([3000, 8192, 8193, 9, 70_000])]
    submit(recorder, 0, items)
    finish(recorder, 0, items[::-1])
    assert (values(recorder, "payload"), values(recorder, "data")) == (items, items[::-1])
    assert sql(path, "SELECT part, size FROM payloads WHERE data IS NULL ORDER BY 1, 2") == [
        *((0, 8193), (0, 70_000), (1, 8193), (1, 70_000))
    ]
    assert sql(path, "SELECT payload_bytes FROM tasks ORDER BY rowid") == [
        (len(each),) for each in items
    ]
    found, _ = SqliteReader(path).page({"data": {"$exists": True}}, ["data"], None, None)
    assert sorted(task["data"] for task in found) == items


def test_results_get_the_head_of_their_batch(recorder):
    items = [b"\x80" * 3000, b"\x80" * 10_000, b"\x80" * 20_000]
    submit(recorder, 0, items)
    finish(recorder, 0, items, head=b"head")
    assert values(recorder, "data") == [b"head" + items[0], b"head" + items[1], items[2]]


@pytest.mark.linux(reason="it counts the written bytes")
def test_each_byte_is_written_once_and_a_stop_writes_only_rows(recorder):
    def written():
        return psutil.Process().io_counters().write_chars

    items, start = [item(0)] * 20, written()
    for first in range(0, 2 * KEPT_COUNT, len(items)):
        sent = SubmitMap(first, F, 1.0, [b"argument"] * len(items))
        tell(recorder, SubmissionRecord(ME, sent, "f", 1.0))
        finish(recorder, first, items)
    before_stop = written()
    assert recorder.handle([AskHistory(1, "prepare_stop", b"")], 0.0) == [(Reply(1), ())]
    recorder.close()
    # The rest is for rows, of which each transaction writes some whole pages.
    assert written() - before_stop < LIMIT / 10
    assert written() - start < 2 * LIMIT * 1.3


def test_the_limit_deletes_the_oldest_files_without_a_pause(path, recorder):
    peak = 0
    for first in range(0, 2 * KEPT_COUNT, 10):
        run_tasks(recorder, range(first, first + 10))
        peak = max(peak, size(path))
    assert LIMIT < peak < 1.25 * LIMIT
    numbers = kept(recorder)
    assert numbers == [*range(numbers[0], 2 * KEPT_COUNT)]
    assert len(numbers) > 0.95 * KEPT_COUNT


def test_what_must_stay_does_not_keep_its_neighbours_on_disk(path, recorder):
    tell(recorder, AbsenceRecord("gone"))
    for first in range(0, 2 * KEPT_COUNT, 10):
        run_tasks(recorder, [first], "gone")
        run_tasks(recorder, range(first + 1, first + 10))
        assert size(path) < 1.25 * LIMIT
    assert set(kept(recorder)) >= {*range(0, 2 * KEPT_COUNT, 10), 2 * KEPT_COUNT - 1}


def test_unfinished_tasks_are_restored_from_a_full_history(path, recorder):
    submit(recorder, 10_000, [item(1), item(2)])
    run_tasks(recorder, range(KEPT_COUNT + 50))
    with opened(path) as after:  # as if the first recorder were killed
        tasks = ask(after, "restore")["tasks"]
    assert [(task["data"], task["is_whole"]) for task in tasks] == [
        *((item(1), True), (item(2), True))
    ]


def test_a_purge_gives_room_back_even_from_parts_of_files(path, recorder):
    run_tasks(recorder, range(40))
    ask(recorder, "purge", task_ids=[tid(number) for number in range(40) if number % 4])
    assert sum(file.stat().st_size for file in files_of(path).values()) <= 11 * ITEM_BYTES
    assert values(recorder, "data") == [*map(item, range(0, 40, 4))]
    ask(recorder, "purge")
    assert (files_of(path), sql(path, "SELECT * FROM item_files")) == ({}, [])
    run_tasks(recorder, [0])
    assert kept(recorder) == [0]


def test_a_file_stays_until_the_name_of_its_successor_is_synced(path, recorder, monkeypatch):
    run_tasks(recorder, range(4))
    (old,), synced = files_of(path).values(), set()
    monkeypatch.setattr(item_files, "sync_folder", lambda at: synced.update(at.iterdir()))
    ask(recorder, "purge", task_ids=[tid(2), tid(3)])
    (new,) = files_of(path).values()
    assert new != old
    assert {old, new} <= synced


def test_a_purge_on_a_full_disk_loses_no_other_item(path, recorder, monkeypatch):
    def refuse(_):
        raise OSError("no space left")

    run_tasks(recorder, range(4))
    monkeypatch.setattr(item_files, "view_of", refuse)
    assert ask(recorder, "purge", task_ids=[tid(2), tid(3)]) == 2
    assert (kept(recorder), len(files_of(path))) == ([0, 1], 1)


def test_deleting_tasks_with_sql_gives_room_back(path, recorder):
    run_tasks(recorder, range(20))
    assert kept(recorder)
    sql(path, "DELETE FROM tasks")
    recorder.handle([], CULL_PERIOD_S)
    assert not files_of(path)


def test_a_copy_is_whole_with_its_files_and_names_those_that_it_lacks(path, recorder, tmp_path):
    run_tasks(recorder, range(8))
    recorder.close()
    copy = shutil.copytree(path.parent, tmp_path / "copy") / path.name
    with opened(copy, Run("later", "cluster")) as after:
        assert kept(after) == [*range(8)]
        first, second = sorted(files_of(copy).values())
        first.unlink()
        os.truncate(second, ITEM_BYTES + 1)
        assert kept(after) == [5]
        tasks = ask(after, "query", query={}, keys=ENDED_KEYS)
    assert [task["status"] for task in tasks] == ["ok"] * 8
    assert str(second) in tasks[7][MISSING]
    error = ended_from(tasks[0])[0].error
    assert (error.ename, str(first) in error.evalue) == ("LookupError", True)


def test_items_in_the_journal_of_a_killed_recorder_are_found(path, recorder):
    run_tasks(recorder, range(3))
    with up_to_date(path) as copy:
        assert [task["data"] for task in SqliteReader(copy).query({}, ["data"])] == [
            *map(item, range(3))
        ]
    with opened(path, Run("later", "cluster")) as after:
        assert kept(after) == [0, 1, 2]


def test_a_database_that_was_moved_away_does_not_lose_its_files(path, recorder):
    run_tasks(recorder, [0])
    recorder.close()
    path.rename(path.with_name("archive"))
    with opened(path, Run("later", "cluster")) as after:
        assert values(after, "data") == []
    (file,) = path.parent.glob("db.former-*-items-*")
    assert item(0) in file.read_bytes()


def test_a_damaged_database_is_moved_aside_with_its_files(path, recorder):
    run_tasks(recorder, [0])
    recorder.close()
    path.write_bytes(b"no database" * 100)
    with pytest.raises(DamageError):
        SqliteStore(path)
    (aside,) = (each for each in path.parent.iterdir() if "items" not in each.name)
    assert (len(files_of(aside)), files_of(path)) == (1, {})


@pytest.mark.posix(reason="it uses modes of files")
def test_a_file_that_others_can_change_is_not_unpickled(path, recorder):
    run_tasks(recorder, [0])
    recorder.close()
    (file,) = files_of(path).values()
    file.chmod(0o666)
    with closing(SqliteStore(path)) as store, pytest.raises(StoreError, match=file.name):
        store.query({}, ["data"])


def test_a_file_that_cannot_be_opened_for_a_while_does_not_count_as_lost(path):
    files = ItemFiles(path)
    (frame,) = files.frames_in(files.append([b"item"], 100))
    (file,) = files_of(path).values()
    aside = file.rename(path.parent / "aside")
    file.mkdir()
    with pytest.raises(StoreError, match=file.name):
        view_of(frame)
    file.rmdir()
    aside.rename(file)
    assert view_of(frame) == b"item"


@pytest.mark.posix(reason="Windows shows no holes")
@pytest.mark.parametrize(
    ("kind", "is_synced", "is_lost"),
    [("ext4", False, True), ("zfs", False, False), ("lustre", True, False)],
)
def test_a_power_failure_leaves_no_wrong_item(path, monkeypatch, kind, is_synced, is_lost):
    """The file system and its holes are fakes."""
    synced = []
    monkeypatch.setattr(item_files, "mount_of", lambda _: Mount(kind))
    monkeypatch.setattr("parallelz.system.files.has_hole", lambda *_: True)
    monkeypatch.setattr(os, "fsync", synced.append)
    files = ItemFiles(path)
    (written,) = files.append([bytes(100)], 100).items()
    assert (bool(synced), files.read(written)) == (is_synced, bytes(100))
    os.utime(*files_of(path).values(), (0, 0))  # before the last boot
    if is_lost:
        with pytest.raises(SerializationError, match="missing or incomplete"):
            files.read(written)
    else:
        assert files.read(written) == bytes(100)
