"""What every store promises of runs, to whom starts again, and of limits."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from helpers_store import (
    E0,
    ME,
    RUN,
    F,
    direct_submission,
    end,
    map_submission,
    submission,
    tid,
    whole,
)

from parallelz.ids import EngineId, SessionId, task_id_of
from parallelz.options.history import HistoryOptions
from parallelz.protocol.messages import (
    BatchEnded,
    EngineInfo,
    PeerInfo,
    SubmitTask,
    TaskEnded,
    TaskOptions,
)
from parallelz.store.interface import PAGE_COUNT, Run, Store
from parallelz.store.pruning import CULL_COUNT_MAX
from parallelz.store.record import (
    AbsenceRecord,
    BatchEndRecord,
    EndRecord,
    EngineRecord,
    Record,
    SubmissionRecord,
)
from parallelz.store.restored import REFUSAL, ended_from
from parallelz.store.rows import ENDED_KEYS

NEXT = Run("second", RUN.cluster)


def ids(records: list[dict[str, object]]) -> list[object]:
    return [record["msg_id"] for record in records]


def engine(number: int, cause: str = "") -> EngineRecord:
    info = EngineInfo(
        EngineId(number),
        SessionId(f"engine{number}"),
        PeerInfo("node7", "kernel", 40 + number, "me", "3.11"),
        ["gpu"],
        {"memory": 2.5},
    )
    return EngineRecord(info, cause, 1.0)


# -- runs ---------------------------------------------------------------------------------


def test_a_run_that_is_known_is_gone_on_with(store: Store) -> None:
    store.apply([submission(1)])
    assert store.begin_run(RUN, 9.0) == 0
    assert store.status([tid(1)]) == {tid(1): "pending"}
    assert ids(store.pending(0, 1000)[0]) == [tid(1)]


def test_a_new_run_ends_what_earlier_ones_left_behind(store: Store) -> None:
    store.apply([submission(1), end(1), submission(2), direct_submission(3, [5])])
    assert store.begin_run(NEXT, 9.0) == 2
    lost = store.query({"status": "lost"}, ["completed", "received", "error", "engine_id"])
    error = "ClusterError: the cluster ended before the task"
    common = {"completed": 9.0, "received": 9.0, "error": error}
    assert lost == [
        {"msg_id": tid(2), **common, "engine_id": None},
        {"msg_id": tid(3), **common, "engine_id": 5},
    ]
    assert store.status([tid(1)]) == {tid(1): "ok"}
    assert store.pending(0, 1000) == ([], 0)


def test_runs_are_listed_and_their_tasks_told_apart(store: Store) -> None:
    store.apply([submission(1), end(1)])
    ((first, started_s, _),) = store.runs()
    store.begin_run(NEXT, started_s + 9.0)
    store.apply([submission(2)])
    (latest, latest_s, _), earlier = store.runs()
    assert (latest_s, earlier) == (started_s + 9.0, (first, started_s, latest_s))
    assert ids(store.query({}, ["msg_id"], run=first)) == [tid(1)]
    assert ids(store.query({"status": "pending"}, ["msg_id"], run=latest)) == [tid(2)]
    assert ids(store.query({"name": {"$regex": "."}}, ["msg_id"], run=latest + 9)) == []


def test_the_end_of_a_lost_task_changes_nothing(store: Store) -> None:
    store.apply([submission(1)])
    store.begin_run(NEXT, 9.0)
    store.apply([end(1)])
    assert store.status([tid(1)]) == {tid(1): "lost"}


def test_a_run_that_stops_ends_what_has_not_ended(store: Store) -> None:
    store.apply([submission(1), submission(2), end(2)])
    assert store.end_run(9.0) == 1
    (record,) = store.query({"status": "lost"}, ["evalue", "completed"])
    assert (record["evalue"], record["completed"]) == (
        "the cluster was stopped before the task had ended",
        9.0,
    )
    assert store.end_run(10.0) == 0


def test_runs_survive_a_restart_of_the_store(
    open_lasting_store: Callable[[], Store],
) -> None:
    first = open_lasting_store()
    first.begin_run(RUN, 0.0)
    first.apply([engine(0), submission(1), submission(2)])
    first.close()
    again = open_lasting_store()
    assert again.begin_run(RUN, 5.0) == 0
    assert ids(again.pending(0, 1000)[0]) == [tid(1), tid(2)]
    assert again.engines() == ([engine(0).engine], 1)
    assert again.begin_run(NEXT, 6.0) == 2
    again.close()


# -- what a new controller asks for -------------------------------------------------------


def test_pending_tasks_come_whole_and_in_the_order_they_became_known(store: Store) -> None:
    options = TaskOptions(label="night", retries=2)
    store.apply([submission(7, data=b"a" * 20_000, options=options, buffers=(b"b" * 9000,))])
    store.apply([map_submission(2, [b"x", b"y"]), direct_submission(1, [4]), end(3)])
    tasks, after = store.pending(0, 10**6)
    assert (ids(tasks), after) == ([tid(7), tid(2), tid(1)], 0)
    assert [len(bytes(task["payload"])) for task in tasks] == [20_000, 1, 9]  # type: ignore[arg-type]
    assert [task["engine_id"] for task in tasks] == [None, None, 4]
    assert {task["digest"] for task in tasks} == {F}


def test_pending_tasks_come_in_pages(store: Store) -> None:
    store.apply([map_submission(first, [b"x" * 1000] * 2) for first in range(0, 20, 2)])
    after, pages = 0, []
    while True:
        tasks, after = store.pending(after, 5000)
        pages.append(len(tasks))
        if len(pages) == 1:
            # What ends, or comes, while pages are read does not confuse them.
            store.apply([end(0), end(19), submission(30)])
        if not after:
            break
    assert sum(pages) == 20
    assert max(pages) <= 6


def test_a_page_has_a_task_however_large_that_is(store: Store) -> None:
    store.apply([submission(1, data=b"x" * 1000), submission(2)])
    tasks, after = store.pending(0, 0)
    assert ids(tasks) == [tid(1)]
    tasks, _ = store.pending(after, 0)
    assert ids(tasks) == [tid(2)]


def test_engines_of_the_run_come_whole_and_ids_are_not_given_out_twice(store: Store) -> None:
    assert store.engines() == ([], 0)
    store.apply([engine(0), engine(1), engine(2)])
    store.apply([engine(2, "it was killed")])
    assert store.engines() == ([engine(0).engine, engine(1).engine], 3)
    store.begin_run(NEXT, 9.0)
    assert store.engines() == ([], 0)


def test_the_latest_change_of_each_engine_is_kept_by_run(store: Store) -> None:
    store.apply([engine(0), engine(1)])
    store.apply([engine(1, "it was killed")])
    store.begin_run(NEXT, 9.0)
    store.apply([engine(2)])
    (latest, *_), (first, *_) = store.runs()
    earlier = [("engine0", 0, 1.0, ""), ("engine1", 1, 1.0, "it was killed")]
    assert sorted(store.engine_changes(first)) == earlier
    assert store.engine_changes(latest) == [("engine2", 2, 1.0, "")]
    assert len(store.engine_changes(None)) == 3


def test_ends_are_found_in_pieces(store: Store) -> None:
    store.apply(
        [map_submission(0, [b""] * 6), *(end(n, data=b"r" * 20_000) for n in (0, 1, 3))]
    )
    wanted = [tid(n) for n in (0, 9, 1, 2, 3)]
    first = store.ends(wanted, 20_001)
    assert (first.looked_up_count, first.pending) == (3, [])
    assert {record["msg_id"] for record in first.ended} == {tid(0), tid(1)}
    second = store.ends(wanted[3:], 20_001)
    assert (second.looked_up_count, second.pending) == (2, [tid(2)])
    (record,) = second.ended
    assert set(record) == set(ENDED_KEYS)
    assert record["data"] == b"r" * 20_000


# -- limits -------------------------------------------------------------------------------


def cull(store: Store, limits: HistoryOptions, now_s: float = 100.0) -> list[int]:
    """Forget all that is to be forgotten; return how many tasks in each step."""
    counts = []
    while count := store.cull(limits, now_s):
        counts.append(count)
    return counts


def test_without_limits_nothing_is_forgotten(store: Store) -> None:
    store.apply([submission(1), end(1)])
    assert cull(store, HistoryOptions()) == []


def test_the_oldest_ended_tasks_are_forgotten_when_there_are_too_many(store: Store) -> None:
    store.apply([submission(0, submitted_s=0.0)])
    for number in range(1, 20):
        store.apply([submission(number, submitted_s=float(number)), end(number)])
    assert sum(cull(store, HistoryOptions(max_count=5))) == 15
    assert store.history() == [tid(0), *(tid(number) for number in range(16, 20))]
    store.apply([submission(20, submitted_s=20.0), end(20)])
    assert cull(store, HistoryOptions(max_count=5)) == [1]
    assert cull(store, HistoryOptions(max_count=5)) == []


def test_what_has_not_ended_is_not_forgotten(store: Store) -> None:
    store.apply([map_submission(0, [b""] * 10)])
    assert cull(store, HistoryOptions(max_age_s=0.0, max_count=1, max_bytes=1)) == []
    assert len(store.history()) == 10


def test_old_tasks_are_forgotten(store: Store) -> None:
    def aborted(number: int, now_s: float) -> Record:
        return end(number, status="aborted", engine_id=-1, ended_s=now_s)

    for number in range(10):
        now_s = float(number)
        store.apply([submission(number, submitted_s=now_s), aborted(number, now_s + 1)])
    store.apply([aborted(10, 2.0)])  # nobody knows when that was submitted
    assert sum(cull(store, HistoryOptions(max_age_s=95.0))) == 5
    assert store.history() == [tid(number) for number in range(4, 10)]


def test_the_oldest_data_is_forgotten_when_it_takes_too_much_room(store: Store) -> None:
    """The tasks stay, so that queries find them and results say why they are missing."""
    wanted = [tid(number) for number in range(40)]
    for number in range(40):
        store.apply(
            [submission(number, submitted_s=float(number)), end(number, data=b"r" * 100_000)]
        )
    changed_count = sum(cull(store, HistoryOptions(max_bytes=2_000_000)))
    assert 15 <= changed_count < 40
    assert store.history() == wanted
    ends = [ended_from(record)[0] for record in store.ends(wanted, 10**9).ended]
    assert all(end.data == b"r" * 100_000 for end in ends[changed_count:])
    for end_without_data in ends[:changed_count]:
        assert end_without_data.error is not None
        assert end_without_data.error.ename == "LookupError"
        assert "history_max_bytes" in end_without_data.error.evalue
    (record,) = whole(store, [tid(0)])
    assert (record["status"], record["name"], record["data_bytes"]) == ("ok", "f", 100_000)
    assert record["payload"] is record["data"] is None
    assert REFUSAL not in record


@pytest.mark.parametrize("nbytes", [1500, 7000, 20_000])
@pytest.mark.parametrize("count", [1, 2], ids=["single", "slices"])
def test_a_history_that_stays_full_keeps_its_latest_results(store: Store, count, nbytes):
    """Data that is removed must leave room, also where it shared a page with its task."""
    data, times_s = [b"r" * nbytes] * count, [2.0] * count
    records = []
    for number in range(0, 1500, count):
        ended = BatchEndRecord(ME, BatchEnded(number, 0, times_s, times_s, data), E0, 3.0)
        single = [submission(number), end(number, data=data[0])]
        records += single if count == 1 else [map_submission(number, [b"a"] * count), ended]
        if (number + count) % 100 == 0:
            store.apply(records)
            records = []
            cull(store, HistoryOptions(max_bytes=2_000_000))
    kept = [record["data"] is not None for record in store.query({}, ["data"])]
    assert len(kept) == 1500
    assert kept == sorted(kept)
    assert 500_000 < sum(kept) * nbytes < 2_000_000


def test_data_that_its_client_has_not_received_is_forgotten_last(store: Store) -> None:
    """A program submits a sweep and ends; the next day, another one fills the history."""
    night, day = SessionId("night"), SessionId("day")
    for number in range(20):
        client = night if number < 10 else day
        task_id = task_id_of(client, number)
        task = SubmitTask(task_id, F, float(number), b"arguments")
        ended = TaskEnded(task_id, "ok", EngineId(0), data=b"r" * 100_000)
        store.apply([SubmissionRecord(client, task, "f", 1.0), EndRecord(ended, E0, 2.0)])
    store.apply([AbsenceRecord(night), AbsenceRecord(night)])

    def kept() -> list[bool]:
        return [record["data"] is not None for record in store.query({}, ["data"])]

    cull(store, HistoryOptions(max_bytes=1_500_000))
    assert all(kept()[:10])
    assert not all(kept()[10:])
    cull(store, HistoryOptions(max_bytes=700_000))
    assert not kept()[0]
    assert kept()[9]
    assert not any(kept()[10:])


def test_no_task_is_forgotten_for_room_while_others_have_data(store: Store) -> None:
    """Not even if these were pending when the history was full before."""
    data = b"r" * 100_000
    for number in range(20):
        store.apply([submission(number, submitted_s=float(number))])
    limits = HistoryOptions(max_bytes=1_000_000)
    for begin in (10, 0):
        store.apply([end(number, data=data) for number in range(begin, begin + 10)])
        store.apply([submission(begin + 50, submitted_s=begin + 50.0, data=data * 10)])
        cull(store, limits)
        assert len(store.history()) == (21 if begin else 22)


def test_tasks_without_data_are_forgotten_when_they_take_half_of_the_room(
    store: Store,
) -> None:
    """Otherwise no new result would have room some day."""
    data = b"r" * 1000
    for number in range(200):
        store.apply([submission(number, submitted_s=float(number)), end(number, data=data)])
    limits = HistoryOptions(max_bytes=300 * 2 * 100)
    for _ in range(100):
        if not store.cull(limits, 100.0):
            break
    kept = store.history()
    assert kept == [tid(number) for number in range(200 - len(kept), 200)]
    assert len(kept) <= 100


def unreceived(store: Store, count: int, data: bytes) -> dict[str, object]:
    """Record tasks whose client has left; return a query for those that have their results."""
    night = SessionId("night")
    records: list[Record] = [AbsenceRecord(night)]
    for number in range(count):
        task_id = task_id_of(night, number)
        ended = TaskEnded(task_id, "ok", EngineId(0), data=data)
        submitted = SubmissionRecord(night, SubmitTask(task_id, F, 0.0, b"x"), "f", 1.0)
        records += [submitted, EndRecord(ended, E0, 2.0)]
    store.apply(records)
    return {"client_uuid": night, "data": {"$exists": True}}


@pytest.mark.parametrize(("count", "name_length"), [(5000, 1), (1000, 2000)])
def test_unreceived_results_outlast_the_records_of_other_tasks(store, count, name_length):
    kept = unreceived(store, 20, b"r" * 1000)
    tasks = [SubmitTask(tid(number), F, 1.0, b"x") for number in range(count)]
    records = [SubmissionRecord(ME, task, "f" * name_length, 1.0) for task in tasks]
    store.apply([*records, *map(end, range(count))])
    cull(store, HistoryOptions(max_bytes=1_000_000))
    assert len(store.query(kept, [])) == 20


def test_unreceived_results_make_no_room_for_pending_tasks(store: Store) -> None:
    kept = unreceived(store, 20, b"r" * 1000)
    store.apply([submission(number, data=b"a" * 500_000) for number in range(4)])
    assert cull(store, HistoryOptions(max_bytes=1_000_000)) == []
    assert len(store.query(kept, [])) == 20


def test_unreceived_results_alone_stay_within_the_limit(store: Store) -> None:
    kept = unreceived(store, 6000, b"r" * 200)
    cull(store, HistoryOptions(max_bytes=1_000_000))
    assert 0 < len(store.query(kept, [])) < 6000


def test_pages_have_each_match_once_while_tasks_end_and_arrive(store: Store) -> None:
    count = PAGE_COUNT + 2000
    store.apply([map_submission(first, [b""] * 600) for first in range(0, count, 600)])
    query = {"msg_id": {"$regex": "[13579]$"}}
    found, rest = store.page(query, ["msg_id"], None, None)
    store.apply([end(number) for number in range(PAGE_COUNT - 300, PAGE_COUNT + 300)])
    store.apply([submission(count + 1)])
    while rest is not None:
        more, rest = store.page(query, ["msg_id"], None, rest)
        found += more
    items = [item for each in found for item in each.get("items", [[each["msg_id"]]])]
    assert sorted(item[0] for item in items) == sorted(map(tid, range(1, count, 2)))


def test_much_is_forgotten_in_steps(store: Store) -> None:
    count = 2 * CULL_COUNT_MAX + 500
    store.apply([map_submission(0, [b""] * count), *(end(number) for number in range(count))])
    steps = cull(store, HistoryOptions(max_count=0))
    assert max(steps) <= CULL_COUNT_MAX
    assert sum(steps) == count
