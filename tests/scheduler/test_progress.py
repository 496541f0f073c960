"""The counts behind the progress bars of functions and maps."""

import pytest

from parallelz.protocol.messages import MapItems, SubmitMap, SubmitTask, TaskOptions
from parallelz.scheduler import progress
from parallelz.scheduler.events import EndBatch
from parallelz.scheduler.progress import Tallies


def add_map(tallies, first, count, submitted_s, function="fit", **fields):
    message = SubmitMap(first, b"f", submitted_s, [b""] * count, **fields)
    return tallies.add(function, "me", first, count, message)


def test_the_messages_of_one_call_are_one_map() -> None:
    tallies = Tallies()
    large = SubmitTask("me-0", b"f", 1.0, frame_count=1, options=TaskOptions(label="night"))
    tallies.finish(tallies.add("fit", "me", 0, 1, large), "ok", 1, 1.0)
    tallies.finish(add_map(tallies, 1, 4, 1.0), "ok", 4, 1.0)  # before the rest has arrived
    first = add_map(tallies, 5, 5, 1.0)
    add_map(tallies, 10, 3, 2.0)
    tallies.finish(first, "engine-lost", 1, 3.0)
    tallies.finish(first, "aborted", 2, 3.0)
    (function,), (one, other) = tallies.progress([first], 4.0)
    assert (one.first_id, one.label, other.first_id) == ("me-0", "night", "me-10")
    assert (one.total, one.done, one.failed, one.aborted, one.running) == (10, 5, 1, 2, 1)
    assert (function.total, function.finished, function.running) == (13, 8, 1)


def test_single_calls_that_travel_together_are_no_map() -> None:
    tallies = Tallies()
    add_map(tallies, 0, 2, 1.0, times_s=[1.0, 1.1])
    (function,), maps = tallies.progress([], 2.0)
    assert (function.total, maps) == (2, [])


def test_the_time_left_follows_the_recent_rate_and_ignores_pauses() -> None:
    tallies = Tallies()
    early = add_map(tallies, 0, 10, 1.0)
    early.begin(1.0)
    tallies.finish(early, "ok", 10, 2.0)
    tally = add_map(tallies, 10, 10_000, 500.0)
    tally.begin(1000.0)  # it was queued for long
    for second in range(1, 201):
        tallies.finish(tally, "ok", 5 if second <= 100 else 20, 1000.0 + second)
    functions, maps = tallies.progress([tally], 1200.0)
    assert functions[0].left_s == maps[0].left_s == pytest.approx(7500 / 20)
    assert tallies.progress([], 1200.0)[1][0].left_s is None  # none is running
    assert tallies.progress([tally], 9000.0)[1][0].left_s is None  # long overdue


def test_a_function_lasts_as_long_as_its_slowest_map() -> None:
    tallies = Tallies()
    fast, slow = add_map(tallies, 0, 100, 1.0), add_map(tallies, 100, 10, 2.0)
    for tally, count in ((fast, 99), (slow, 1)):
        tally.begin(0.0)
        tallies.finish(tally, "ok", count, 10.0)
    (function,), (_, slowest) = tallies.progress([fast, slow], 10.0)
    assert function.left_s == slowest.left_s == 90.0


def test_memory_and_answers_stay_small_with_any_number_of_maps(monkeypatch) -> None:
    monkeypatch.setattr(progress, "FUNCTIONS_KEPT_MAX", 40)
    tallies = Tallies()
    added = [add_map(tallies, 2 * n, 2, float(n), f"f{n}") for n in range(200)]
    for tally in added[:100]:
        tallies.finish(tally, "ok", 2, 1.0)
    functions, maps = tallies.progress([added[-1]], 2.0)
    assert len(functions) == len(maps) == 2 * progress.SHOWN_COUNT_MAX + 1
    assert [each.function for each in maps if each.running] == ["f199"]
    assert len(tallies._functions) == 140


@pytest.mark.parametrize("items", [MapItems(1.0, 0, 0, 2, 2), MapItems(1.0, 0, 0, 2, 4, [0])])
def test_items_that_do_not_fit_their_tasks_do_not_stop_the_counting(items: MapItems) -> None:
    tallies = Tallies()
    tally = add_map(tallies, 0, 4, 1.0, options=TaskOptions(items=items))
    for number in range(4):
        ended = EndBatch("me", number, 1, 0, "error", 0, 1, by_result=False)
        tallies.finish_items(tally, items, ended, None, 2.0)
    (function,), _ = tallies.progress([], 3.0)
    assert function.failed == 4
