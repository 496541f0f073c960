"""Every task can be found, however its batch was split."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from simulation.invariants import validate_tasks

from parallelz.ids import Digest, SessionId, TaskId, task_id_of
from parallelz.scheduler.batch import Batch, Chain
from parallelz.scheduler.live_tasks import BATCH_COUNT_MAX, LiveTasks

ME = SessionId("me")


def batch(first: int, count: int = 1) -> Batch:
    return Batch(ME, first, Digest(b"f"), count=count)


def ids(*numbers: int) -> list[TaskId]:
    return [task_id_of(ME, number) for number in numbers]


def test_tasks_are_found_also_in_a_batch_that_begins_in_another_block() -> None:
    tasks = LiveTasks()
    long = batch(BATCH_COUNT_MAX - 1, BATCH_COUNT_MAX)
    tasks.add(long)
    assert tasks.at(ME, 2 * BATCH_COUNT_MAX - 2) is long
    assert tasks.at(ME, 2 * BATCH_COUNT_MAX - 1) is None
    assert tasks.at(ME, 0) is None
    validate_tasks(tasks)


def test_whoever_names_tasks_gets_batches_of_just_these() -> None:
    tasks = LiveTasks()
    tasks.add(batch(0, 10))
    tasks.add(batch(10, 10))
    named = tasks.exactly([*ids(3, 4, 8, 9, 10, 11, 40), TaskId("you-1"), TaskId("nonsense")])
    assert [(part.number, part.count) for part in named] == [(3, 2), (8, 2), (10, 2)]
    assert len(tasks) == 20
    validate_tasks(tasks)


def test_tasks_that_are_named_twice_are_found_once_and_hide_no_others() -> None:
    tasks = LiveTasks()
    tasks.add(batch(0, 5))
    named = tasks.exactly(ids(0, 1, 2, 3, 1))
    assert [(part.number, part.count) for part in named] == [(0, 4)]


@given(
    st.lists(st.integers(1, 700), min_size=1, max_size=8),
    st.lists(st.tuples(st.integers(0, 6000), st.integers(1, 100), st.booleans()), max_size=30),
)
def test_splitting_and_removing_lose_nothing(
    counts: list[int], cuts: list[tuple[int, int, bool]]
) -> None:
    tasks, chain = LiveTasks(), Chain()
    first = 0
    for count in counts:
        new = batch(first, count)
        tasks.add(new)
        chain.insert(new, chain.last)
        first += count + count % 3
    live = {number for each in chain for number in range(each.number, each.end)}
    for number, count, is_end in cuts:
        found = tasks.at(ME, number)
        assert (found is not None) == (number in live)
        if found is None:
            continue
        part = tasks.cut(found, number, number + count)
        assert part.number == number
        if is_end:
            live -= set(range(part.number, part.end))
            chain.remove(part)
            tasks.remove(part)
        validate_tasks(tasks)
    assert len(tasks) == chain.count == len(live)
    assert [n for each in chain for n in range(each.number, each.end)] == sorted(live)
