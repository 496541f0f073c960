"""Long maps in simulated time: the real core and rule for reports, and models of engines."""

import heapq
import itertools
import random
from collections import deque

import pytest
from helpers_core import ME, NOBODY, arrive, engine_session

from parallelz.core.events import EndBatch, PlaceBatch, RecallTasks, Tick
from parallelz.core.scheduler import Scheduler
from parallelz.engine.engine import RESCUE_PERIOD_S
from parallelz.engine.tasks.flush_interval import is_worth_a_report, period_s
from parallelz.ids import SessionId, task_id_of
from parallelz.protocol.messages import (
    BatchFinished,
    SubmitDirect,
    SubmitMap,
    SubmitTask,
    TaskOptions,
    TasksDropped,
)
from parallelz.protocol.slices import SLICE_COUNT_MAX
from simulation.invariants import validate

LATENCY_S = 0.0002
OTHER = SessionId("other")


class Engine:
    def __init__(self, world, number):
        self.world, self.session = world, engine_session(number)
        self.waiting, self.done = deque(), []
        self.is_running, self.task_s = False, 0.0
        self.was_idle, self.lasts = True, set()  # the last task of each batch

    def take(self, placed, is_last):
        self.was_idle &= not is_last
        numbers = range(placed.number, placed.number + placed.count)
        self.waiting += [(placed.session_id, number, placed.run) for number in numbers]
        self.lasts.add(self.waiting[-1])
        if not self.is_running:
            self.start()

    def give_back(self, task_ids):
        ids = {task: task_id_of(*task[:2]) for task in self.waiting}
        asked = set(task_ids)
        self.waiting = deque(task for task in ids if ids[task] not in asked)
        dropped = [task_id for task_id in ids.values() if task_id in asked]
        self.world.send(self, [TasksDropped(dropped, [])])

    def start(self):
        task, world = self.waiting.popleft(), self.world
        self.is_running = True
        world.after(world.duration_s(*task[:2]), self.finish, task, world.now_s)

    def finish(self, task, started_s):
        world = self.world
        self.is_running, self.task_s = False, world.now_s - started_s
        self.done.append((*task, started_s, world.now_s))
        held_s = world.now_s - self.done[0][3]
        work_s = held_s + len(self.waiting) * self.task_s
        left_s = period_s(work_s, 0, was_idle=self.was_idle) - held_s
        is_worth = task in self.lasts and is_worth_a_report(held_s, work_s)
        if not self.waiting or left_s <= 0 or is_worth:
            self.was_idle = not self.waiting
            self.report()
        else:  # the I/O thread, if the next task takes long
            world.after(left_s + RESCUE_PERIOD_S, self.rescue, self.done[-1])
        if self.waiting:
            self.start()

    def rescue(self, last):
        if self.done and self.done[-1] is last:
            self.report()

    def report(self):
        messages = []
        for (client, run), same in itertools.groupby(self.done, lambda each: each[0:3:2]):
            _, numbers, _, starts, ends = map(list, zip(*same, strict=True))
            data = [b"x"] * len(numbers)
            messages.append(BatchFinished(client, numbers[0], run, starts, ends, data, numbers))
            self.world.delay_s = max(self.world.delay_s, self.world.now_s - ends[0])
        self.done = []
        self.world.send(self, messages)


class World:
    """Runs a map whose tasks take these times; others take a millisecond."""

    def __init__(self, engine_count, durations_s, pickling_s=0.0):
        self.scheduler, self.durations_s = Scheduler(), durations_s
        self.engines = [Engine(self, number) for number in range(engine_count)]
        self.now_s = self.delay_s = 0.0
        self.report_count, self.turns_s, self.paused_until_s = 0, set(), 0.0
        self.ended_s, self._events, self._order = {}, [], itertools.count()
        for number in range(engine_count):
            self.handle([arrive(number)], NOBODY)
        length = 256 if pickling_s else SLICE_COUNT_MAX
        for first in range(0, len(durations_s), length):
            items = [b"x"] * min(length, len(durations_s) - first)
            following_count = len(durations_s) - first - len(items) if pickling_s else 0
            message = SubmitMap(first, b"f", 0.0, items, following_count=following_count)
            self.after(first * pickling_s, self.handle, [message], ME)

    def duration_s(self, client, number):
        is_item = client == ME and number < len(self.durations_s)
        return self.durations_s[number] if is_item else 0.001

    def after(self, delay_s, call, *args):
        heapq.heappush(self._events, (self.now_s + delay_s, next(self._order), call, args))

    def send(self, engine, messages):
        self.report_count += 1
        self.after(LATENCY_S, self.handle, messages, engine.session)

    def handle(self, events, source):
        if self.now_s not in self.turns_s and self.now_s < self.paused_until_s:
            later = (self.paused_until_s, next(self._order), self.handle, (events, source))
            heapq.heappush(self._events, later)
            return
        self.turns_s.add(self.now_s)
        handle = self.scheduler.handle
        actions = [a for e in events for a in handle(e, source, self.now_s, places=False)]
        for action in [*actions, *self.scheduler.place(self.now_s)]:
            if isinstance(action, PlaceBatch):
                is_last = len(self.scheduler.tasks) == self.scheduler.roster.load_count
                self.after(LATENCY_S, self.engines[action.engine_id].take, action, is_last)
            elif isinstance(action, RecallTasks):
                self.after(LATENCY_S, self.engines[action.engine_id].give_back, action.task_ids)
            elif isinstance(action, EndBatch):
                self.ended_s |= dict.fromkeys(action.task_ids(), self.now_s)
        self.paused_until_s = self.now_s + self.scheduler.roster.pause_s()

    def run(self):
        while self._events and (
            len(self.scheduler.tasks) or len(self.ended_s) < len(self.durations_s)
        ):
            due_s = self.scheduler.next_deadline_s()
            due_s = due_s and max(due_s, self.paused_until_s)
            if due_s is not None and due_s < self._events[0][0]:
                self.now_s = max(self.now_s, due_s)
                self.handle([Tick()], NOBODY)
            else:
                self.now_s, _, call, args = heapq.heappop(self._events)
                call(*args)
        validate(self.scheduler)
        assert not len(self.scheduler.tasks)
        return self

    @property
    def ideal_s(self):
        return sum(self.durations_s) / len(self.engines)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("engine_count", "task_s", "count", "reports_per_item"),
    [
        (2, 0.001, 4000, 0.02),
        (32, 0.001, 16_000, 0.03),
        pytest.param(1000, 0.005, 50_000, 0.12, marks=pytest.mark.extended),
    ],
)
def test_a_map_needs_few_messages(engine_count, task_s, count, reports_per_item):
    world = World(engine_count, [task_s] * count).run()
    assert world.report_count < reports_per_item * count
    # Many engines forgo the last recalls, which cost nothing here.
    assert world.now_s < (1.12 if engine_count == 32 else 1.1) * world.ideal_s
    assert world.delay_s < 0.13


def test_reports_of_many_engines_gather_and_none_runs_dry_meanwhile():
    draw = random.Random(1)
    world = World(32, [draw.uniform(0.001, 0.009) for _ in range(12_800)]).run()
    assert len(world.turns_s) < world.report_count / 2
    assert world.now_s < 1.05 * world.ideal_s


def test_tiny_tasks_stay_on_engines_that_wait_for_a_core(monkeypatch):
    """Recalling them would take ten times as long as running them."""
    recalled, take, give_back = [], Engine.take, Engine.give_back

    def late(engine, *args):
        engine.world.after(0.003 * engine.world.engines.index(engine), take, engine, *args)

    monkeypatch.setattr(Engine, "take", late)
    monkeypatch.setattr(Engine, "give_back", lambda *a: recalled.extend(a[1]) or give_back(*a))
    world = World(32, [1e-6] * 60_000).run()
    assert not recalled
    assert world.now_s < 0.25


def test_the_end_of_an_even_map_needs_few_recalls(monkeypatch):
    """On a busy host, each recall makes other engines late, which leads to more recalls."""
    recalls, give_back, draw = [], Engine.give_back, random.Random(1)
    monkeypatch.setattr(Engine, "give_back", lambda *a: recalls.append(a) or give_back(*a))
    world = World(32, [0.001 + 0.01 * (draw.random() < 0.04) for _ in range(16_000)]).run()
    assert len(recalls) < 15
    assert world.now_s < 1.1 * world.ideal_s


def test_a_map_that_arrives_slowly_is_not_spread_thinly():
    world = World(32, [0.001] * 16_000, pickling_s=40e-6).run()
    assert world.report_count < 0.045 * 16_000
    assert world.now_s < 1.1 * 16_000 * 40e-6


@pytest.mark.parametrize(("engine_count", "part_counts"), [(2, [2]), (32, range(3, 7))])
def test_a_small_map_wakes_few_engines(engine_count, part_counts):
    world = World(engine_count, [0.0002] * 32)
    world.scheduler.roster.learn(b"f", 0.0002)
    assert world.run().report_count in part_counts
    assert world.now_s < 0.004


UNEVEN = {
    "slower from the middle": lambda place, draw: 0.001 if place < 0.5 else 0.02,
    "a slow stretch": lambda place, draw: 0.03 if 0.7 < place < 0.75 else 0.001,
    "slow at the end": lambda place, draw: 0.1 if place > 0.98 else 0.0005,
    "faster and faster": lambda place, draw: 0.01 * (1 - place) ** 3 + 1e-5,
    "heavy tail": lambda place, draw: min(0.0005 * draw.paretovariate(1.2), 0.1),
}


@pytest.mark.parametrize("engine_count", [2, 32])
@pytest.mark.parametrize("kind", UNEVEN)
def test_uneven_durations_are_evened_out(kind, engine_count):
    draw, count = random.Random(1), 150 * engine_count
    durations_s = [UNEVEN[kind](number / count, draw) for number in range(count)]
    world = World(engine_count, durations_s).run()
    assert world.now_s < 1.05 * world.ideal_s + 2 * max(durations_s) + 0.02


@pytest.mark.parametrize(
    ("client", "message"),
    [
        (OTHER, SubmitTask("other-0", b"g", 0.0)),
        (OTHER, SubmitTask("other-0", b"f", 0.0)),
        (ME, SubmitTask("me-9000", b"g", 0.0, options=TaskOptions(priority=1))),
        (ME, SubmitDirect(9000, [1], b"g", 0.0)),
    ],
    ids=["another client", "with the same function", "a higher priority", "direct"],
)
@pytest.mark.parametrize("at_s", [0.31, 0.35])
def test_what_comes_first_waits_only_for_the_running_task(client, message, at_s):
    world = World(2, [0.001] * 2000)
    world.after(at_s, world.handle, [message], client)
    task_id = "me-9000" if client == ME else "other-0"
    assert world.run().ended_s[task_id] - at_s < 0.025  # with the report of its result
