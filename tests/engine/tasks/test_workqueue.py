"""A task is started or given back, never both, in whatever order things arrive."""

from __future__ import annotations

import threading
import tracemalloc

import hypothesis.strategies as st
from helpers_queue import batch_of, open_ids
from hypothesis import example, given

from parallelz.engine.tasks.workqueue import QueuedBatch, WorkQueue
from parallelz.ids import SessionId, TaskId, number_of, session_of

A, B = TaskId("me-1"), TaskId("you-1")


def task(task_id: TaskId, run: int = 1) -> list[QueuedBatch]:
    return [batch_of(session_of(task_id), number_of(task_id), run, None, [b""])]


def batch(first: int, count: int, run: int = 1) -> list[QueuedBatch]:
    return [batch_of(SessionId("me"), first, run, None, [b""] * count)]


def started(queue: WorkQueue) -> tuple[TaskId, int] | None:
    """Start the next task; return its id and its run."""
    found = queue.start_next()
    return None if found is None else (found.task_id, found.run)


def ids(*numbers: int) -> list[TaskId]:
    return [TaskId(f"me-{number}") for number in numbers]


def test_tasks_start_in_the_order_in_which_they_came() -> None:
    queue = WorkQueue()
    queue.extend(task(A))
    queue.extend(task(B))
    assert [started(queue), started(queue)] == [(A, 1), (B, 1)]
    assert queue.start_next() is None


def test_revoked_task_does_not_start() -> None:
    queue = WorkQueue()
    queue.extend(task(A))
    queue.extend(task(B))
    assert queue.revoke([B], [1]) == ([B], [])
    assert started(queue) == (A, 1)
    assert queue.start_next() is None


def test_started_task_is_kept() -> None:
    queue = WorkQueue()
    queue.extend(task(A))
    queue.start_next()
    assert queue.revoke([A], [1]) == ([], [A])


def test_task_that_is_revoked_before_it_comes_does_not_start_either() -> None:
    queue = WorkQueue()
    assert queue.revoke([A], [1]) == ([A], [])
    queue.extend(task(A))
    assert queue.start_next() is None


def test_task_that_is_sent_again_after_it_was_given_back_starts() -> None:
    queue = WorkQueue()
    queue.extend(task(A, 1))
    queue.revoke([A], [1])
    queue.extend(task(A, 2))
    assert started(queue) == (A, 2)
    assert queue.start_next() is None


def test_what_has_started_again_is_open_until_the_result_of_that_run_is_there() -> None:
    queue = WorkQueue()
    for each in (task(A, 1), task(B), task(A, 2)):
        queue.extend(each)
        queue.start_next()
    assert open_ids(queue) == [B, A]
    queue.close(0, 1)
    assert queue.begin("another") == ([B, A], [1, 2], 3)
    queue.close(1, 2)
    assert open_ids(queue) == []


def test_of_a_batch_what_has_started_is_open_and_the_rest_can_be_revoked() -> None:
    queue = WorkQueue()
    queue.extend(batch(0, 6))
    queue.extend(task(B))
    assert [started(queue), started(queue)] == [(id_, 1) for id_ in ids(0, 1)]
    assert open_ids(queue) == ids(0, 1)
    assert queue.revoke(ids(1, 3), [1, 1]) == (ids(3), ids(1))
    rest = [*ids(2, 4, 5), B]
    assert [started(queue) for _ in rest] == [(id_, 1) for id_ in rest]
    assert open_ids(queue) == [*ids(0, 1), *rest]


def test_a_recall_after_a_long_map_knows_each_start_without_an_entry_for_each() -> None:
    queue = WorkQueue()
    queue.extend([*batch(100, 100_000), *batch(100_300, 5)])
    while (first := queue.first()) is not None:
        list(first.places)
    numbers = (99, 100, 255, 256, 100_099, 100_100, 100_299, 100_304, 100_305)
    tracemalloc.start()
    try:
        _, kept = queue.revoke(ids(*numbers), [1] * len(numbers))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert kept == ids(100, 255, 256, 100_099, 100_304)
    assert peak_bytes < 500_000
    assert queue.revoke(ids(256), [2]) == (ids(256), [])


def test_starts_may_be_closed_in_any_order() -> None:
    queue = WorkQueue()
    queue.extend(batch(0, 5))
    for _ in range(5):
        queue.start_next()
    queue.close(3, 2)
    assert (queue.settled_count, open_ids(queue)) == (0, ids(0, 1, 2))
    queue.close(0, 1)
    assert (queue.settled_count, open_ids(queue)) == (1, ids(1, 2))
    queue.close(1, 2)
    assert (queue.settled_count, open_ids(queue)) == (5, [])


def test_a_thread_may_revoke_tasks_while_another_one_takes_them() -> None:
    queue = WorkQueue()
    taken: list[int] = []
    is_there, is_over = threading.Event(), threading.Event()

    def take_all() -> None:
        while not is_over.is_set() or queue:  # in this order: nothing comes after the end
            first = queue.first()
            for place in () if first is None else first.places:
                taken.append(first.numbers[place])
                is_there.set()

    thread = threading.Thread(target=take_all)
    thread.start()
    dropped: list[TaskId] = []
    for first in range(0, 100_000, 5000):
        is_there.clear()
        queue.extend(batch(first, 5000))
        is_there.wait()
        asked = ids(*range(first + 100, first + 5000, 100))
        dropped += queue.revoke(asked, [1] * len(asked))[0]
    is_over.set()
    thread.join()
    is_dropped = set(dropped).__contains__
    assert taken == [n for n in range(100_000) if not is_dropped(f"me-{n}")]


def test_a_new_controller_finds_nothing_that_waits_of_the_one_before() -> None:
    queue = WorkQueue()
    queue.extend(task(A), "first")
    queue.begin("second")
    queue.extend(task(B), "first")  # the main thread comes to it only now
    assert queue.start_next() is None
    queue.extend(task(B, 2), "second")
    assert started(queue) == (B, 2)


def test_what_the_first_controller_sent_waits_on_when_it_is_told_of_the_rest() -> None:
    queue = WorkQueue()
    queue.extend(task(A), "first")
    queue.begin("first")
    assert started(queue) == (A, 1)


@given(st.lists(st.sampled_from(["send", "arrive", "start", "revoke"]), max_size=40))
@example(["send", "revoke"] * 2 + ["arrive"] * 2 + ["start"])
def test_no_run_is_both_started_and_given_back(steps: list[str]) -> None:
    queue = WorkQueue()
    on_the_way: list[list[QueuedBatch]] = []
    run = 0
    started: set[int] = set()
    given_back: set[int] = set()
    for step in steps:
        match step:
            case "send" if run == len(given_back):  # only what came back is sent again
                run += 1
                on_the_way.append(task(A, run))
            case "arrive" if on_the_way:
                queue.extend(on_the_way.pop(0))
            case "start":
                next_job = queue.start_next()
                if next_job is not None:
                    assert next_job.run not in started
                    started.add(next_job.run)
            case "revoke" if run:
                dropped, _ = queue.revoke([A], [run])
                given_back.update(run for _ in dropped)
    assert not started & given_back
