"""Records are safe in the journal of an SQLite file before they are rows."""

from __future__ import annotations

import os
import sqlite3
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest
from helpers_queries import batches
from helpers_store import RUN, F, end, submission, tid
from hypothesis import given
from hypothesis import strategies as st
from simulation.dict_store import DictStore

from parallelz.options.history import HistoryOptions
from parallelz.protocol.messages import (
    AskHistory,
    BatchEnded,
    Reply,
    StoreRecords,
    StoreTrouble,
    SubmitMap,
)
from parallelz.protocol.slices import Pickles
from parallelz.store.folding import AGE_S, ENTRY_BYTES_MAX, FOLDED_BYTES_MAX, QUIET_S
from parallelz.store.interface import Journaled, RecordError, Run
from parallelz.store.record import (
    BatchEndRecord,
    EndRecord,
    Record,
    SubmissionRecord,
    encode,
)
from parallelz.store.recorder import Recorder
from parallelz.store.sqlite.item_files import files_of
from parallelz.store.sqlite.reader import up_to_date
from parallelz.store.sqlite.store import SqliteStore

LATER = Run("second", "cluster")
UNREADABLE = msgspec.Raw(msgspec.msgpack.encode("no record"))


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "db"


@pytest.fixture
def recorder(path: Path) -> Iterator[Recorder]:
    made = opened(path)
    yield made
    made.close()


def opened(path: Path, run: Run = RUN) -> Recorder:
    return Recorder(lambda: SqliteStore(path), run)


def tell(recorder: Recorder, now_s: float, *records: Record) -> None:
    assert recorder.handle([StoreRecords([encode(record) for record in records])], now_s) == []


def everything(recorder: Recorder) -> Any:
    message = AskHistory(
        1, "query", msgspec.msgpack.encode({"query": {}, "keys": ["status", "name"]})
    )
    ((reply, buffers),) = recorder.handle([message], 0.0)
    assert isinstance(reply, Reply)
    assert reply.error is None
    return msgspec.msgpack.decode(buffers[0] if buffers else reply.data)


def rows(path: Path) -> list[str]:
    """Return the status of each task, as another program sees it."""
    with closing(sqlite3.connect(path)) as db:
        return [status for (status,) in db.execute("SELECT status FROM tasks ORDER BY rowid")]


def test_records_become_rows_when_nothing_more_comes(path: Path, recorder: Recorder) -> None:
    tell(recorder, 1.0, submission(1))
    tell(recorder, 1.0 + QUIET_S / 2, end(1))
    assert rows(path) == []
    assert recorder.next_deadline_s() == 1.0 + QUIET_S / 2 + QUIET_S
    recorder.handle([], recorder.next_deadline_s())
    assert rows(path) == ["ok"]
    assert recorder.next_deadline_s() == float("inf")


def test_records_become_rows_even_if_more_comes_all_the_time(
    path: Path, recorder: Recorder
) -> None:
    for step in range(5):
        tell(recorder, step * AGE_S / 4, submission(step))
    assert rows(path) == ["pending"] * 5


def test_a_question_finds_what_is_in_the_journal(recorder: Recorder) -> None:
    tell(recorder, 1.0, submission(1))
    tell(recorder, 1.0, end(1), submission(2))
    assert [task["status"] for task in everything(recorder)] == ["ok", "pending"]


def test_a_recorder_that_was_killed_loses_nothing(path: Path, recorder: Recorder) -> None:
    tell(recorder, 1.0, submission(1), submission(2))
    tell(recorder, 1.0, end(1))
    assert rows(path) == []
    after = opened(path)  # the one before is not closed: it is as if it were killed
    assert [task["status"] for task in everything(after)] == ["ok", "pending"]
    after.close()


def test_what_an_earlier_run_left_in_the_journal_was_lost_with_it(
    path: Path, recorder: Recorder
) -> None:
    tell(recorder, 1.0, submission(1), submission(2))
    tell(recorder, 1.0, end(1))
    after = opened(path, LATER)
    tell(after, 2.0, submission(3))
    assert [task["status"] for task in everything(after)] == ["ok", "lost", "pending"]
    after.close()


LARGE = [bytes([number]) * 8000 for number in range(1, 5)]  # frames, but rows take them


def tell_large(recorder: Recorder, now_s: float, first: int = 0) -> None:
    """Record a map whose arguments and results are frames."""
    frames, items, times_s = [b"".join(LARGE)], Pickles.of(map(len, LARGE), b""), [1.0] * 4
    sent = SubmitMap(first, F, 1.0, items, frame_count=1)
    ended = BatchEnded(first, 0, times_s, times_s, items, frame_count=1)
    records = [SubmissionRecord("me", sent, "f", 1.0), BatchEndRecord("me", ended, "e", 2.0)]
    assert recorder.handle([StoreRecords([*map(encode, records)], 2)], now_s, frames * 2) == []


def payloads(path: Path) -> list[tuple[bytes, bytes]]:
    with closing(sqlite3.connect(path)) as db:
        return db.execute("SELECT payload, data FROM records ORDER BY number").fetchall()


def test_large_items_wait_in_a_file_until_nothing_more_comes(
    path: Path, recorder: Recorder
) -> None:
    tell_large(recorder, 1.0)
    assert (rows(path), len(files_of(path))) == ([], 1)
    recorder.handle([], 1.0 + QUIET_S)
    assert payloads(path) == [(item, item) for item in LARGE]
    assert not files_of(path)
    tell_large(recorder, 9.0, first=4)
    recorder.close()
    assert (len(payloads(path)), files_of(path)) == (8, {})


def test_large_items_outlive_a_killed_recorder(path: Path, recorder: Recorder) -> None:
    tell_large(recorder, 1.0)
    with up_to_date(path) as copy:
        assert payloads(copy) == [(item, item) for item in LARGE]
    after = opened(path, LATER)
    assert [task["status"] for task in everything(after)] == ["ok"] * 4
    assert (payloads(path), files_of(path)) == ([(item, item) for item in LARGE], {})
    after.close()


@pytest.mark.posix(reason="it creates symbolic links")
def test_large_items_are_found_by_any_name_of_the_history(path: Path, tmp_path: Path) -> None:
    link = tmp_path / "link"
    link.symlink_to(path)
    with closing(Recorder(lambda: SqliteStore(link), RUN)) as recorder:
        tell_large(recorder, 1.0)
        for name in (path, link):
            with up_to_date(name) as copy:
                assert len(payloads(copy)) == len(LARGE)


def test_a_reader_is_told_of_items_that_are_gone(
    path: Path, recorder: Recorder, caplog: pytest.LogCaptureFixture
) -> None:
    tell_large(recorder, 1.0)
    Path.unlink(*files_of(path).values())
    with up_to_date(path):
        assert "tasks are missing" in caplog.text


@pytest.mark.parametrize("damage", [Path.unlink, lambda file: os.truncate(file, 20_000)])
def test_items_that_are_gone_are_reported_and_never_wrong(
    path: Path, recorder: Recorder, damage: Any
) -> None:
    tell_large(recorder, 1.0)
    damage(*files_of(path).values())
    answers = recorder.handle([], 1.0 + QUIET_S)
    assert [message.lost_count for message, _ in answers] == [0, 2]
    assert payloads(path) == []


def test_retries_on_a_full_disk_leave_no_files(path, recorder, monkeypatch) -> None:
    def refuse(_):
        raise OSError("no space left")

    with monkeypatch.context() as full:
        full.setattr("parallelz.store.sqlite.item_files.view_of", refuse)
        with pytest.raises(AssertionError, match="no space left"):  # it reports the trouble
            tell_large(recorder, 1.0)
        for now_s in (2.0, 3.0):
            recorder.handle([], now_s)
        assert not files_of(path)
    recorder.handle([], 4.0)
    assert len(everything(recorder)) == len(LARGE)


def test_many_items_become_rows_without_a_pause(path: Path) -> None:
    recorder = Recorder(lambda: SqliteStore(path), RUN, HistoryOptions(max_bytes=16 * 200_000))
    for number in range(8):
        tell_large(recorder, 1.0, first=4 * number)
        assert 4 * (number + 1) - len(rows(path)) <= 12
    recorder.close()


def test_a_full_history_leaves_no_work_on_its_log_for_the_next_map(path, monkeypatch) -> None:
    monkeypatch.setattr("parallelz.store.sqlite.store.LOG_BYTES", 500_000)
    monkeypatch.setattr("parallelz.store.pruning.CULL_BYTES_MAX", 100_000)
    store = SqliteStore(path)
    recorder = Recorder(lambda: store, RUN, HistoryOptions(max_bytes=3_000_000))
    for now_s in (0.0, 100.0):  # the second map fills the history
        for number in range(38):
            tell_large(recorder, now_s, first=2 * int(now_s) + 4 * number)
        moved_count = 0
        for step_s in range(2, 90):  # each step takes longer than a pause
            recorder.handle([], now_s + step_s)
            if not store._checkpointer.is_due:
                moved_count = moved_count or len([*filter(any, payloads(path))])
            store._checkpointer.wait()
        assert moved_count == len([*filter(any, payloads(path))])  # nothing was culled later
        assert Path(f"{path}-wal").stat().st_size <= 500_000
    assert 0 < moved_count < 304
    recorder.close()


@pytest.mark.parametrize("has_item_files", [True, False])
def test_a_history_stays_small_if_maps_and_questions_leave_no_pause(
    path, monkeypatch, has_item_files
) -> None:
    monkeypatch.setattr(SqliteStore, "journals_frames", has_item_files)
    recorder = Recorder(lambda: SqliteStore(path), RUN, HistoryOptions(max_bytes=3_000_000))
    items, frames = Pickles.of(map(len, LARGE), b""), [b"".join(LARGE)]
    for start in range(0, 800, 40):
        records: list[Record] = []
        for first in range(start, start + 40, 4):
            sent = SubmitMap(first, F, 1.0, items, frame_count=1)
            ended = BatchEnded(first, 0, [1.0] * 4, [1.0] * 4, items, frame_count=1)
            records += (
                SubmissionRecord("me", sent, "f", 1.0),
                BatchEndRecord("me", ended, "e", 2.0),
            )
        recorder.handle([StoreRecords([*map(encode, records)], 20)], 0.0, frames * 20)
        assert len(everything(recorder)) == start + 40
    assert sum(len(each) for row in payloads(path) for each in row if each) < 6_000_000
    recorder.close()


def test_a_full_journal_is_folded_in_larger_steps(path, recorder, monkeypatch) -> None:
    count, data = 8, b"x" * (FOLDED_BYTES_MAX // 4)
    monkeypatch.setattr("parallelz.store.folding.JOURNAL_COUNT_MAX", 2 * count - 1)
    for number in range(count):
        tell(recorder, 0.0, submission(number), end(number, data=data))
    assert rows(path) == ["ok"] * count


def test_a_stop_ends_what_is_in_the_journal(path: Path, recorder: Recorder) -> None:
    tell(recorder, 1.0, submission(1), submission(2))
    tell(recorder, 1.0, end(1))
    recorder.finish()
    assert rows(path) == ["ok", "lost"]


def test_what_is_large_is_written_once_and_after_what_came_before(
    path: Path, recorder: Recorder
) -> None:
    tell(recorder, 1.0, submission(1))
    tell(recorder, 1.0, end(1, data=b"x" * (ENTRY_BYTES_MAX - 500), buffers=(b"y" * 500,)))
    assert rows(path) == ["ok"]
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("SELECT count(*) FROM journal").fetchone() == (0,)


def test_many_small_records_go_into_the_journal_however_large_they_are_together(
    path: Path, recorder: Recorder
) -> None:
    count = ENTRY_BYTES_MAX // 1000 + 1
    tell(recorder, 1.0, *(submission(number) for number in range(count)))
    tell(recorder, 1.0, *(end(number, data=b"x" * 1000) for number in range(count)))
    assert rows(path) == []
    assert recorder.next_deadline_s() == 1.0 + QUIET_S
    recorder.finish()
    assert rows(path) == ["ok"] * count


def test_long_slices_go_into_the_journal(path: Path, recorder: Recorder) -> None:
    items = [b"x" * 200] * 1000
    maps = (SubmitMap(first, F, 1.0, items) for first in range(0, 10_000, 1000))
    tell(recorder, 1.0, *(SubmissionRecord("me", each, "f", 1.0) for each in maps))
    assert payloads(path) == []
    recorder.handle([], 1.0 + QUIET_S)
    assert payloads(path)[0] == (items[0], None)


class PickyStore(SqliteStore):
    """A store that cannot hold some functions' names."""

    def fold(self, journaled: Journaled, records: Sequence[Record]) -> None:
        if any("unwritable" in str(record) for record in records):
            raise RecordError("too big")
        super().fold(journaled, records)


def test_a_record_that_cannot_be_read_or_written_costs_no_other(path: Path) -> None:
    recorder = Recorder(lambda: PickyStore(path), RUN)
    unwritable = submission(2, name="unwritable")
    records = [encode(each) for each in (submission(1), unwritable, end(1), submission(3))]
    assert recorder.handle([StoreRecords([UNREADABLE, *records])], 1.0) == []
    (began, _), (over, _) = recorder.handle([], 1.0 + QUIET_S)
    assert isinstance(began, StoreTrouble)
    assert over == StoreTrouble("", 2)
    assert [task["msg_id"] for task in everything(recorder)] == [tid(1), tid(3)]
    recorder.close()


def test_an_entry_that_cannot_be_read_costs_no_other(path: Path, recorder: Recorder) -> None:
    tell(recorder, 1.0, submission(1))
    tell(recorder, 1.0, submission(2))
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("UPDATE journal SET data = x'c1' WHERE number = 1")
    _, (over, _) = recorder.handle([], 1.0 + QUIET_S)
    assert over == StoreTrouble("", 1)
    assert [task["msg_id"] for task in everything(recorder)] == [tid(2)]


def test_a_store_without_a_journal_says_so() -> None:
    store = DictStore()
    assert not store.has_journal
    assert store.journaled(1) is None
    with pytest.raises(NotImplementedError, match="DictStore has no journal"):
        store.append([])


def test_the_first_end_counts_also_if_the_submission_comes_between(
    recorder: Recorder,
) -> None:
    tell(recorder, 1.0, submission(1))
    everything(recorder)  # so it is a row
    tell(recorder, 2.0, end(1))
    tell(recorder, 2.0, submission(1))
    tell(recorder, 2.0, end(1, status="error"))
    assert [task["status"] for task in everything(recorder)] == ["ok"]


@pytest.mark.slow
@given(st.lists(st.tuples(batches(), st.floats(0.0, AGE_S), st.booleans()), max_size=8))
def test_however_the_journal_is_folded_the_same_is_found(
    told: list[tuple[list[Record], float, bool]],
) -> None:
    with tempfile.TemporaryDirectory() as directory:
        journaling = opened(Path(directory) / "db")
        plain = Recorder(DictStore, RUN)
        now_s = 0.0
        for batch, pause_s, asks in told:
            now_s += pause_s
            for recorder in (journaling, plain):
                tell(recorder, now_s, *(r for r in batch if not isinstance(r, EndRecord)))
            # What is submitted after its end is another matter: that depends on the batch.
            known = {task["msg_id"] for task in everything(plain)}
            ends = [r for r in batch if isinstance(r, EndRecord) and r.message.task_id in known]
            for recorder in (journaling, plain):
                tell(recorder, now_s, *ends)
            if asks:
                assert everything(journaling) == everything(plain)
        assert everything(journaling) == everything(plain)
        journaling.close()
