"""Tasks of a batch run one after another, and each is reported as if it had run alone."""

from __future__ import annotations

import itertools
import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from types import SimpleNamespace

import pytest
from helpers_queue import batch_of

from parallelz.client.wire.outgoing.slicing import number_slices
from parallelz.engine.crash_log.log import CrashLog
from parallelz.engine.tasks import batch_runner
from parallelz.engine.tasks.batch_runner import BatchRunner
from parallelz.engine.tasks.results import Results
from parallelz.engine.tasks.runner import Runner
from parallelz.engine.tasks.workqueue import QueuedBatch, QueuedTask, WorkQueue
from parallelz.ids import SessionId, TaskId
from parallelz.protocol.buffers import INLINE_BYTES_MAX
from parallelz.protocol.messages import TaskFinished
from parallelz.protocol.slices import Pickles, RangeCalls
from parallelz.serialize import item_loader, payload
from parallelz.serialize.functions.cache import DefinitionCache
from parallelz.serialize.functions.definitions import FunctionTable
from parallelz.serialize.item_pickler import ItemPickler
from parallelz.transport.arena import Arena
from parallelz.transport.shared_memory import Leases
from parallelz.worker.namespace import Main

ME = SessionId("me")


class Stage:
    """An engine's main thread, without its connections."""

    def __init__(self, room_for=lambda nbytes: None) -> None:
        main = Main()
        self.functions = FunctionTable(main.names)
        self.queue = WorkQueue()
        self.started = CrashLog()
        self.runner = Runner(main)
        self.results = Results(self.queue)
        self.batch_runner = BatchRunner(self.runner, self.started, self.results, room_for)

    def begin(self, function: Callable[[int], object], count: int) -> QueuedBatch:
        """Queue a batch that calls a function with numbers from 0."""
        definition = DefinitionCache().definition_of(function)
        self.functions.define(definition.digest, definition.name, *definition.payload)
        items = [payload.dump((payload.PLAIN, (number,), {})).data for number in range(count)]
        defined = self.functions.find(definition.digest)
        self.queue.extend([batch_of(ME, 0, 1, defined, items)])
        first = self.queue.first()
        assert first is not None
        return first

    def last_of(self, batch: QueuedBatch) -> tuple[QueuedTask, TaskFinished]:
        """Run tasks until one has more than a plain result.

        On a busy machine, the time of a turn may be over after any task.
        """
        while (last := self.batch_runner.run(batch)) is None:
            assert batch.left_count
        result, _ = last.outcome
        assert isinstance(result, TaskFinished)
        return last.task, result

    def plain(self) -> list[object]:
        """Return the plain results that outlive the engine."""
        finished = self.started.finished(pytest.fail)
        return [payload.load(each.data, frames) for each, frames in finished]


def test_a_further_turn_is_prepared_again_only_if_something_came_between(stage, monkeypatch):
    prepared = []
    call = stage.runner.call
    monkeypatch.setattr(stage.runner, "call", lambda *args: prepared.append(1) or call(*args))
    counts, defined = [], {}
    for function in (abs, abs, float, abs):
        batch = stage.begin(function, 3)
        batch.function = defined.setdefault(function, batch.function)
        while batch.left_count:
            assert stage.batch_runner.run(batch) is None
        counts.append(len(prepared))
    assert counts == [1, 1, 2, 3]
    assert stage.plain() == [0, 1, 2] * 4


def test_a_seeded_map_sees_no_shuffled_list_after_a_map_with_the_same_function(stage):
    names = {"__name__": "__main__", "random": random, "DECK": [*range(9)]}
    exec("def draw(x):\n if x: random.shuffle(DECK)\n return DECK[0]", names)
    call = payload.dump((payload.PLAIN | payload.SEEDED, (1, 0, 7), {})).data
    first = stage.begin(names["draw"], 1)
    assert stage.batch_runner.run(first) is None
    stage.queue.extend([batch_of(ME, 1, 1, first.function, [call] * 4)])
    while batch := stage.queue.first():
        if last := stage.batch_runner.run(batch):
            stage.started.finish(last.number, *last.outcome)
    assert len(set(stage.plain()[1:])) == 1  # all have the same stream


@pytest.fixture(autouse=True)
def no_task_is_long(monkeypatch):
    """A busy machine can make any task long, and a long one reports its peak memory."""
    monkeypatch.setattr("parallelz.engine.tasks.monitor.MEASURED_S", float("inf"))


@pytest.fixture
def stage() -> Iterator[Stage]:
    before = sys.modules["__main__"]
    stage = Stage()
    yield stage
    stage.started.close()
    sys.modules["__main__"] = before


def test_usual_tasks_run_to_the_end_of_the_batch(stage: Stage) -> None:
    batch = stage.begin(lambda x: [x] if x % 2 else x, 20)
    while batch.left_count:
        assert stage.batch_runner.run(batch) is None
    assert stage.plain() == [[x] if x % 2 else x for x in range(20)]
    assert stage.started.count == 20
    assert stage.runner.running is None


@pytest.mark.parametrize("stopped_count", [0, 5, 30])
def test_results_are_reported_if_a_task_stops_the_clock_at_zero(
    stage: Stage, monkeypatch: pytest.MonkeyPatch, stopped_count: int
) -> None:
    times_s = itertools.chain(range(1, 1 + stopped_count), itertools.repeat(0))
    clocks = SimpleNamespace(time=lambda: next(times_s) / 1e4, monotonic=time.monotonic)
    monkeypatch.setattr("parallelz.engine.tasks.batch_runner.time", clocks)
    batch = stage.begin(abs, 40)
    batch.items = RangeCalls.of(range(40))
    while batch.left_count:
        assert stage.batch_runner.run(batch, 1e-3) is None
    assert stage.plain() == [*range(40)]


def test_the_engine_gets_its_turn_after_a_long_task(stage: Stage) -> None:
    batch = stage.begin(lambda x: time.sleep(0.005), 3)
    assert stage.batch_runner.run(batch) is None
    assert batch.left_count == 2


def test_a_task_that_fails_is_the_last_one_for_now(stage: Stage) -> None:
    batch = stage.begin(lambda x: 1 // (2 - x), 4)
    task, result = stage.last_of(batch)
    assert (task.task_id, task.start, result.task_id) == ("me-2", 2, "me-2")
    assert result.error is not None
    assert result.error.ename == "ZeroDivisionError"
    assert stage.batch_runner.run(batch) is None
    assert stage.plain() == [0, 1, -1]


def test_what_a_task_prints_is_reported_with_it(stage: Stage) -> None:
    def show(x: int) -> None:
        from parallelz.worker.output.capture import output

        if x == 1:
            print("one", file=output.stdout)

    batch = stage.begin(show, 3)
    task, result = stage.last_of(batch)
    assert task.task_id == "me-1"
    assert result.outputs is not None
    assert result.outputs.stdout == "one\n"


def test_only_the_task_that_is_meant_is_interrupted(stage: Stage) -> None:
    stage.runner.to_interrupt.put((TaskId("me-1"), 1), 0.0)
    batch = stage.begin(abs, 3)
    task, result = stage.last_of(batch)
    assert task.task_id == "me-1"
    assert result.error is not None
    assert result.error.ename == "KeyboardInterrupt"
    assert stage.batch_runner.run(batch) is None
    assert stage.plain() == [0, 2]


def test_an_interrupt_while_a_result_is_pickled_leaves_nothing_to_the_next(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(_: ItemPickler) -> bytes:
        monkeypatch.undo()
        raise KeyboardInterrupt

    # The first result is so large that it is written in several parts, which are then joined.
    monkeypatch.setattr(ItemPickler, "_take_written", interrupt)
    batch = stage.begin(lambda x: [x] if x else bytes(70_000), 3)
    task, result = stage.last_of(batch)
    assert (task.task_id, result.status) == ("me-0", "error")
    while batch.left_count:
        assert stage.batch_runner.run(batch) is None
    assert stage.plain() == [[1], [2]]


def test_results_with_classes_and_frames_outlive_the_engine(stage: Stage) -> None:
    class Small:
        def __init__(self, number: int) -> None:
            self.number = number

    class Large(Small):
        def __init__(self, number: int) -> None:
            self.number, self.padding = number, bytes(INLINE_BYTES_MAX)

    kinds = [int, Small, int, Large, Small]
    batch = stage.begin(lambda x: kinds[x % len(kinds)](x), 20)
    while batch.left_count:
        assert stage.batch_runner.run(batch) is None
    results = stage.plain()
    assert [type(each).__name__ for each in results] == [each.__name__ for each in kinds] * 4
    assert [getattr(each, "number", each) for each in results] == [*range(20)]


def test_a_series_in_the_crash_log_keeps_each_result_and_its_times(stage: Stage) -> None:
    count = 250  # their results fill more than one chunk
    batch = stage.begin(lambda x: bytes([x % 256]) * (x * 70), count)
    while batch.left_count:
        assert stage.batch_runner.run(batch, 60.0) is None
    stage.started.settle(7)  # the first results of the series
    assert stage.plain() == [bytes([x % 256]) * (x * 70) for x in range(7, count)]
    finished = [each for each, _ in stage.started.finished(pytest.fail)]
    assert [each.task_id for each in finished] == [f"me-{x}" for x in range(7, count)]
    assert [each.started_s for each in finished[1:]] == [x.completed_s for x in finished[:-1]]


@pytest.mark.parametrize(
    "values", [[7, 8, 9, 10], [*"abcd"], [(1, 0.5), (2, 1.5), (3, 2.5), (4,)]]
)
def test_a_kill_at_any_line_leaves_no_wrong_result(stage: Stage, values: list) -> None:
    left = []

    def note(frame, event, arg):
        left.append(stage.plain())
        return note

    def trace(frame, event, arg):
        return note if frame.f_code.co_filename.endswith(("log.py", "runner.py")) else None

    def disturb():  # as when a task lends its engine; its result then leaves the series
        stage.runner.is_disturbed = stage.started.count == 3

    stage.runner.after_task.append(disturb)
    batch, before = stage.begin(lambda x: values[x], len(values)), sys.gettrace()
    sys.settrace(trace)
    try:
        while batch.left_count:
            if last := stage.batch_runner.run(batch, 60.0):
                stage.started.finish(last.number, *last.outcome)
    finally:
        sys.settrace(before)
    assert [each for each in left if each != values[: len(each)]] == []
    assert left[-1] == values


def over_a_range(stage: Stage, function: Callable[[int], object], count: int) -> Iterator[None]:
    """Run calls that are not pickled: one, and then the others in long turns."""
    batch = stage.begin(function, count)
    batch.items, period_s = RangeCalls(0, 1, count), 0.0
    while batch.left_count:
        if last := stage.batch_runner.run(batch, period_s):
            stage.started.finish(last.number, *last.outcome)
        period_s = 60.0
        yield


@pytest.mark.parametrize("usual", [7, 0.5, (7, 0.5)])
@pytest.mark.parametrize(
    "odd",
    [
        2**63,
        True,
        3,
        1.5,
        None,
        (2**63, 0.5),
        (True, 0.5),
        (7, 1),
        (7,),
        (7, 0.5, 1),
        [7, 0.5],
        (),
    ],
)
def test_an_odd_result_among_numbers_keeps_its_value_and_type(stage, usual, odd):
    values = [usual] * 5 + [odd] + [usual] * 5
    [*over_a_range(stage, lambda x: values[x], len(values))]
    assert repr(stage.plain()) == repr(values)


@pytest.mark.parametrize("usual", [7, (7, 0.5)])
def test_errors_output_and_interrupts_among_numbers_belong_to_their_tasks(stage, usual):
    def run(x):
        from parallelz.worker.output.capture import output

        if x == 300:
            print("here", file=output.stdout)
        return usual if x != 600 else 1 // 0

    stage.runner.to_interrupt.put((TaskId("me-900"), 1), 0.0)
    [*over_a_range(stage, run, 1000)]
    finished = [each for each, _ in stage.started.finished(pytest.fail)]
    assert [each.task_id for each in finished] == [f"me-{x}" for x in range(1000)]
    errors = {x: each.error.ename for x, each in enumerate(finished) if each.error}
    assert errors == {600: "ZeroDivisionError", 900: "KeyboardInterrupt"}
    assert {x: k.outputs.stdout for x, k in enumerate(finished) if k.outputs} == {300: "here\n"}
    assert {payload.load(each.data) for each in finished if not each.error} == {usual}


def test_a_kill_among_numbers_is_charged_to_the_running_task(stage, monkeypatch):
    seen = []
    note = staticmethod(lambda x: seen.append((stage.started.open()[-1], stage.plain())) or x)
    monkeypatch.setattr(Watched, "note", note, raising=False)
    assert len([*over_a_range(stage, lambda x: Watched.note(x), 6)]) == 2
    assert seen == [(f"me-{x}", [*range(x)]) for x in range(6)]


@pytest.mark.parametrize("usual", [7, (7, 0.5), "text"])
def test_a_kill_at_any_line_is_charged_to_the_running_task_or_the_next(
    stage, usual, monkeypatch
):
    called, seen = [], set()
    note = staticmethod(lambda x: called.append(x) or (usual if x != 4 else [x]))
    monkeypatch.setattr(Watched, "note", note, raising=False)

    def look(frame, event, arg):
        seen.add(stage.started.count - len(called))
        assert stage.plain() == values[: len(stage.plain())]
        return look

    def trace(frame, event, arg):
        return look if frame.f_code.co_filename.endswith(("log.py", "runner.py")) else None

    values, before = [*[usual] * 4, [4], *[usual] * 3], sys.gettrace()
    sys.settrace(trace)
    try:
        for _ in over_a_range(stage, lambda x: Watched.note(x), 8):
            assert stage.started.count == len(called)
    finally:
        sys.settrace(before)
    assert (seen, stage.plain()) == ({0, 1}, values)


def test_calls_with_several_numbers_have_rows_as_results(stage):
    batch = stage.begin(divmod, 600)
    (batch.items,) = number_slices(payload.PLAIN, [range(600), [7.0] * 600])
    while batch.left_count:
        assert stage.batch_runner.run(batch, 60.0) is None
    assert repr(stage.plain()) == repr([divmod(x, 7.0) for x in range(600)])
    assert stage.results._in_hand[-1].message.data.values[-1] == divmod(599, 7.0)


KINDS = [
    (1, 0.5),
    (2, 3),
    7,
    -(2**63),
    2**63,
    0.5,
    float("inf"),
    True,
    None,
    "a",
    b"b" * 3000,
    [b"c" * 400_000],
]


def singles_of(message, frames):
    if isinstance(message, TaskFinished):
        return [(message, frames)]
    return [message.single(at, frames) for at in range(len(message.data))]


@pytest.mark.parametrize("memory", ["shared", "none", "full"])
@pytest.mark.parametrize("seed", range(6))
def test_messages_and_the_crash_log_have_the_same_results(tmp_path, monkeypatch, memory, seed):
    monkeypatch.setattr("parallelz.transport.arena.USED_MAX", 1.0)
    if seed % 2:
        monkeypatch.setattr("parallelz.engine.tasks.results.MANY_BYTES_MIN", 20)
    if memory == "full":
        monkeypatch.setattr("parallelz.transport.arena.write_parts", lambda *args: 1)
        full = SimpleNamespace(**vars(os) | {"pwrite": lambda *args: 1})
        monkeypatch.setattr("parallelz.transport.arena.os", full)
    draw, before = random.Random(seed), sys.modules["__main__"]
    values = [each for _ in range(15) for each in [draw.choice(KINDS)] * draw.choice([1, 1, 5])]
    pool, leases, sent = Arena(tmp_path, ME), Leases(tmp_path), []
    stage = Stage() if memory == "none" else Stage(pool.room_for)
    sender = SimpleNamespace(put_count=1)
    link = SimpleNamespace(link="bulk", sender=sender, put=lambda *item: sent.append(item))

    def report_sometimes():  # as the I/O thread does while a task runs
        if draw.random() < 0.2:
            stage.results.put_on(link)

    stage.runner.after_task.append(report_sometimes)
    try:
        batch = stage.begin(lambda x: values[x], len(values))
        while batch.left_count:
            if last := stage.batch_runner.run(batch, draw.choice([0.0, 60.0])):
                stage.started.finish(last.number, *last.outcome)
                stage.results.add(last.task, *last.outcome)
        stage.results.put_on(link)
        told = [each for item in sent for each in singles_of(*item)]
        logged = stage.started.finished(leases.take)
        assert [(m, [*frames]) for m, frames in told] == [(m, [*f]) for m, f in logged]
        assert [each.task_id for each, _ in told] == [f"me-{x}" for x in range(len(values))]
        loaded = [payload.load(each.data, frames) for each, frames in told]
        assert [(type(x), x) for x in loaded] == [(type(x), x) for x in values]
    finally:
        sys.modules["__main__"] = before
        for each in (stage.started, leases, pool):
            each.close()


class Watched:
    """Notes which task counts as running whenever it is unpickled; number 40 then fails."""

    note: Callable[[int], object]

    def __init__(self, number: int) -> None:
        self.number = number

    def __setstate__(self, state: dict[str, int]) -> None:
        self.number = state["number"]
        Watched.note(self.number)
        if self.number == 40:
            raise ValueError("cannot be unpickled")


def test_arguments_are_unpickled_while_their_own_task_runs(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The crash log charges a crash to the latest start, so that must be the right task."""
    seen: set[tuple[int, str]] = set()

    def note(number: int) -> None:
        seen.add((number, stage.started.open()[-1]))

    monkeypatch.setattr(Watched, "note", note, raising=False)
    batch, pickler = stage.begin(lambda x: x.number, 150), ItemPickler()
    items = [pickler.dump((payload.PLAIN, (Watched(x),), {})) for x in range(150)]
    batch.items = Pickles.of(map(len, items), b"".join(items), pickler.head)
    assert stage.last_of(batch)[0].task_id == "me-40"
    while batch.left_count:
        assert stage.batch_runner.run(batch, 60.0) is None
    assert seen == {(x, f"me-{x}") for x in range(150)}
    assert stage.plain() == [x for x in range(150) if x != 40]


def test_calls_are_loaded_once_however_short_the_turns(stage: Stage, monkeypatch) -> None:
    firsts, load = [], batch_runner.load_calls
    monkeypatch.setattr(batch_runner, "load_calls", lambda *a: firsts.append(a[1]) or load(*a))
    batch = stage.begin(str, 50)
    while batch.left_count:
        assert stage.batch_runner.run(batch, 0.0) is None
    assert stage.plain() == [*map(str, range(50))]
    assert firsts == [1]
    assert batch.calls is None


def test_tasks_that_fail_often_drop_few_loaded_calls(stage: Stage, monkeypatch) -> None:
    counts, load = [], item_loader._calls
    monkeypatch.setattr(item_loader, "_calls", lambda g: counts.append(len(g)) or load(g))
    batch = stage.begin(lambda x: str(1 / ((x + 1) % 3)), 900)
    while batch.left_count:
        stage.batch_runner.run(batch, 60.0)
    assert stage.plain() == ["1.0", "0.5"] * 300
    assert sum(counts) < 2 * 900


def test_a_turn_that_cannot_call_directly_shifts_no_arguments(stage: Stage, monkeypatch):
    batch = stage.begin(str, 12)
    while batch.left_count:
        with monkeypatch.context() as patch:
            patch.setattr(batch.function, "has_parts", batch.left_count == 8)
            assert stage.batch_runner.run(batch, 0.0) is None
    assert stage.plain() == [*map(str, range(12))]


@pytest.mark.parametrize("seed", range(10))
def test_each_task_gets_its_own_call_whatever_comes_between_turns(stage: Stage, seed) -> None:
    rng, seen = random.Random(seed), []
    stage.begin(lambda x: 1 / 0 if x % 17 == 5 else str(x), 120)
    while (batch := stage.queue.first()) is not None:
        if rng.random() < 0.2:
            task = stage.queue.start_next()
            result, _ = stage.runner.run(task)
            seen += [payload.load(result.data)] if result.status == "ok" else []
        else:
            stage.batch_runner.run(batch, rng.choice([0.0, 1e-4]))
        for each, frames in stage.started.finished(pytest.fail):
            assert each.task_id == f"me-{payload.load(each.data, frames)}"
    expected = [str(x) for x in range(120) if x % 17 != 5]
    assert sorted([*seen, *stage.plain()], key=int) == expected


def test_numbers_of_all_sizes_keep_their_values_and_types(stage: Stage) -> None:
    numbers = [0, -1, 2**31 - 1, 2**31, -(2**31), -(2**31) - 1, 10**500, True, None]
    numbers += [-0.0, 0.1, 1e308, float("inf"), float("nan")]
    batch = stage.begin(lambda x: numbers[x], len(numbers))
    while batch.left_count:
        assert stage.batch_runner.run(batch) is None
    assert repr(stage.plain()) == repr(numbers)


def test_the_loop_for_numbers_makes_the_calls_after_each_task(stage):
    callers = []
    stage.runner.after_task.append(lambda: callers.append(sys._getframe(1).f_code.co_name))
    batch = stage.begin(float, 6)
    batch.items, period_s = RangeCalls(0, 1, 6), 0.0
    while batch.left_count:
        assert stage.batch_runner.run(batch, period_s) is None
        period_s = 60.0
    assert stage.plain() == [0.0, 1.0, 2.0, 3.0, 4.0, 5.0]
    assert len(callers) == 6
    assert callers[-1] == "_run_numbers"
