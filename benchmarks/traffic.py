"""A map in simulated time: the real scheduler and rule for reports, and models of all else.

The controller is one process that pays for each message and task. The network adds a fixed
latency, and each engine has a core of its own. The recorder always keeps up.
"""

from __future__ import annotations

import heapq
import itertools
import math
import pickle
import random
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from parallelz.controller.controller import FLUSH_PERIOD_S
from parallelz.engine.tasks import flush_interval
from parallelz.ids import Digest, EngineId, SessionId, TaskId, task_id_of
from parallelz.protocol.items import SLICE_COUNT_MAX
from parallelz.protocol.messages import (
    BatchFinished,
    EngineInfo,
    PeerInfo,
    SubmitMap,
    TasksDropped,
)
from parallelz.scheduler.credit import MESSAGE_S, RECALL_S
from parallelz.scheduler.events import (
    Action,
    EndBatch,
    EngineArrived,
    Event,
    PlaceBatch,
    RecallTasks,
    Tick,
)
from parallelz.scheduler.scheduler import Scheduler

CLIENT, NOBODY, FUNCTION = SessionId("me"), SessionId(""), Digest(b"f")
LATENCY_S = 0.0002
OTHER_TASK_S = 0.001  # of a task that is no item of the map
DRAWN_COUNT = 20_011  # longer maps repeat their durations
RESULT = pickle.dumps(None)

Report = BatchFinished | TasksDropped


class Costs(NamedTuple):
    """The controller's seconds for a message in either direction, and for each task in it."""

    message_s: float = MESSAGE_S
    task_s: float = 2e-6
    recall_s: float = RECALL_S


MEASURED, FREE = Costs(), Costs(0.0, 0.0, 0.0)


def durations(mean_s: float, *, is_even: bool, seed: int = 1) -> list[float]:
    """Draw durations that differ by 20 %, or by a factor of up to 400 (log-normal)."""
    draw = random.Random(seed)
    drawn = [
        draw.uniform(0.8, 1.2) if is_even else math.exp(min(max(draw.gauss(0, 1), -3), 3))
        for _ in range(DRAWN_COUNT)
    ]
    factor = mean_s * len(drawn) / sum(drawn)
    return [each * factor for each in drawn]


class Part(NamedTuple):
    """Consecutive tasks on an engine."""

    client: SessionId
    run: int
    numbers: range
    period_s: float  # 0: a single task

    def cut(self, start: int, end: int | None = None) -> Part:
        return Part(self.client, self.run, self.numbers[start:end], self.period_s)


class Timeline:
    """What models of engines need: a clock, calls at later times, and the durations of tasks.

    Attributes
    ----------
    delay_s
        The longest time for which an engine has held a result.
    """

    def __init__(self, durations_s: Sequence[float]) -> None:
        self.now_s = self.delay_s = 0.0
        self.use(durations_s)
        self._calls: list[tuple[float, int, Callable[..., None], tuple[object, ...]]] = []
        self._order = itertools.count()

    def use(self, durations_s: Sequence[float]) -> None:
        """Set the duration of each item, by its number; later items repeat them."""
        self._sums_s = [0.0, *itertools.accumulate(durations_s)]

    def _sum_s(self, end: int) -> float:
        rounds, rest = divmod(end, len(self._sums_s) - 1)
        return rounds * self._sums_s[-1] + self._sums_s[rest]

    def _is_item(self, client: SessionId, number: int) -> bool:
        return True

    def duration_s(self, part: Part) -> float:
        if self._is_item(part.client, part.numbers.start):
            return self._sum_s(part.numbers.stop) - self._sum_s(part.numbers.start)
        return len(part.numbers) * OTHER_TASK_S

    def finished_count(self, part: Part, after_s: float) -> int:
        """Return how many tasks of a part finish within this time, apart from the last."""
        first, others = part.numbers.start, part.numbers[1:]
        if not self._is_item(part.client, first):
            return min(max(int(after_s / OTHER_TASK_S), 0), len(others))
        return bisect_left(others, self._sum_s(first) + after_s, key=self._sum_s)

    def at(self, time_s: float, call: Callable[..., None], *args: object) -> None:
        heapq.heappush(self._calls, (max(time_s, self.now_s), next(self._order), call, args))

    @property
    def next_s(self) -> float:
        """When the next call is due."""
        return self._calls[0][0] if self._calls else math.inf

    def call_next(self) -> None:
        self.now_s, _, call, args = heapq.heappop(self._calls)
        call(*args)


class Engine:
    """A model of an engine. Like a real one, it runs tasks in turns that end with a period."""

    def __init__(self, world: Timeline, send: Callable[[Sequence[Report]], None]) -> None:
        self.world, self._send = world, send
        self._waiting: deque[Part] = deque()
        self._turn: Part | None = None
        self._done: list[tuple[Part, float]] = []  # and when each began
        self._began_s = self._since_s = self._task_s = 0.0
        self._was_idle, self._ends_batch = True, False

    def take(self, parts: list[Part], *, is_last: bool) -> None:
        self._was_idle &= not is_last
        self._waiting += parts
        if self._turn is None:
            self._begin_turn()

    def give_back(self, task_ids: list[TaskId]) -> None:
        self._end_turn_early()
        asked, dropped = set(task_ids), []
        parts, self._waiting = self._waiting, deque()
        for part in parts:
            ids = [task_id_of(part.client, number) for number in part.numbers]
            for is_asked, group in itertools.groupby(ids, asked.__contains__):
                same = [*group]
                if is_asked:
                    dropped += same
                else:
                    self._waiting.append(part.cut(0, len(same)))
                part = part.cut(len(same))
        results = self._take_results() if len(dropped) < len(asked) else []
        self._send([*results, TasksDropped(dropped, [])])

    def _times_s(self) -> tuple[float, float, float]:
        """Return for how long results are held, that plus the waiting work, and the period."""
        held_s = self.world.now_s - self._since_s
        work_s = held_s + sum(len(part.numbers) for part in self._waiting) * self._task_s
        holds_single = any(not part.period_s for part, _ in self._done)
        allowed_s = self._waiting[0].period_s if self._waiting and not holds_single else 0.0
        period_s = flush_interval.period_s(work_s, allowed_s, was_idle=self._was_idle)
        return held_s, work_s, period_s

    def _begin_turn(self) -> None:
        world = self.world
        if not self._done:
            self._since_s = world.now_s
        held_s, _, period_s = self._times_s()
        self._began_s, part = world.now_s, self._waiting.popleft()
        end_s = self._run(part, world.finished_count(part, period_s - held_s) + 1)
        if (rescue_s := self._since_s + period_s + flush_interval.RESCUE_S) < end_s:
            world.at(rescue_s, self._rescue, self._since_s)

    def _run(self, part: Part, count: int) -> float:
        """Make the first tasks of a part the turn; return when that ends."""
        self._turn, self._ends_batch = part.cut(0, count), count >= len(part.numbers)
        if not self._ends_batch:
            self._waiting.appendleft(part.cut(count))
        end_s = self._began_s + self.world.duration_s(self._turn)
        self.world.at(end_s, self._end_turn, self._turn)
        return end_s

    def _end_turn_early(self) -> None:
        """Take the results so far in hand, and end the turn with the running task."""
        if (turn := self._turn) is not None:
            if count := self.world.finished_count(turn, self.world.now_s - self._began_s):
                self._done.append((turn.cut(0, count), self._began_s))
                self._began_s += self.world.duration_s(turn.cut(0, count))
            self._run(turn.cut(count), 1)

    def _rescue(self, since_s: float) -> None:
        if since_s == self._since_s:
            self._end_turn_early()
            if self._done:
                self._send(self._take_results())

    def _end_turn(self, turn: Part) -> None:
        if turn is not self._turn:
            return
        self._turn, self._task_s = None, self.world.duration_s(turn) / len(turn.numbers)
        self._done.append((turn, self._began_s))
        held_s, work_s, period_s = self._times_s()
        is_worth = self._ends_batch and flush_interval.is_worth_a_report(held_s, work_s)
        if not self._waiting or period_s - held_s < flush_interval.PERIOD_S or is_worth:
            self._was_idle = not self._waiting
            self._send(self._take_results())
        if self._waiting:
            self._begin_turn()

    def _take_results(self) -> list[Report]:
        world = self.world
        events: list[Report] = []
        for part, began_s in self._done:
            count = len(part.numbers)
            end_s = began_s + world.duration_s(part) / count  # only the mean counts
            columns = [began_s] * count, [end_s] * count, [RESULT] * count
            events.append(BatchFinished(part.client, part.numbers[0], part.run, *columns))
            delay_s = world.now_s - began_s - world.duration_s(part.cut(0, 1))
            world.delay_s = max(world.delay_s, delay_s)
        self._done, self._since_s = [], world.now_s
        return events


class World(Timeline):
    """A cluster with one map.

    Parameters
    ----------
    durations_s, count
        The map has `count` items, by default one for each duration, and repeats the durations.
    pickling_s
        The client's time for each item.

    Attributes
    ----------
    ended_s
        When each task has ended that is no item of the map.
    """

    def __init__(
        self,
        engine_count: int,
        durations_s: Sequence[float],
        count: int = 0,
        *,
        pickling_s: float = 0.0,
        costs: Costs = MEASURED,
    ) -> None:
        super().__init__(durations_s)
        self.scheduler, self.count = Scheduler(), count or len(durations_s)
        self.engines: list[Engine] = []
        self.report_count = self.refill_count = self.recall_count = self.wake_count = 0
        self.ended_s: dict[TaskId, float] = {}
        self._costs = costs
        self._inbox: deque[tuple[list[Event], SessionId]] = deque()
        self._free_s = 0.0  # when the controller has done its work, or ends its pause
        self._left_count = self.count
        for number in range(engine_count):
            session = SessionId(f"engine-{number}")
            self.engines.append(Engine(self, partial(self._report, session)))
            info = EngineInfo(EngineId(number), session, PeerInfo("", str(number), 1))
            self.scheduler.handle(EngineArrived(info), NOBODY, 0.0)
        items = [b""] * (256 if pickling_s else SLICE_COUNT_MAX)
        for first in range(0, self.count, len(items)):
            following_count = max(self.count - first - len(items), 0)
            own = items if following_count else items[: self.count - first]
            event = SubmitMap(first, FUNCTION, 0.0, own, following_count=following_count)
            self.at(first * pickling_s, self.receive, [event], CLIENT)

    @property
    def ideal_s(self) -> float:
        """How long the map would take if all engines were busy all the time."""
        return self._sum_s(self.count) / len(self.engines)

    @property
    def busy_share(self) -> float:
        """Of the engines' time, from the submission to the last result."""
        return self.ideal_s / self.now_s

    @property
    def message_count(self) -> int:
        """Between the controller and the engines, without acknowledgements."""
        return self.report_count + self.refill_count + self.recall_count

    def _is_item(self, client: SessionId, number: int) -> bool:
        return client == CLIENT and number < self.count

    def _report(self, source: SessionId, events: Sequence[Report]) -> None:
        self.report_count += 1
        self.at(self.now_s + LATENCY_S, self.receive, events, source)

    def receive(self, events: list[Event], source: SessionId) -> None:
        self._inbox.append((events, source))

    def run(self) -> World:
        """Run until all tasks have ended."""
        tick_s = None
        while self._left_count or len(self.scheduler.tasks):
            due_s = self.now_s if self._inbox else tick_s
            due_s = math.inf if due_s is None else max(due_s, self._free_s, self.now_s)
            if self.next_s <= due_s:
                self.call_next()
            else:
                self.now_s = due_s
                self._serve()
                tick_s = self.scheduler.next_deadline_s()
        return self

    def _serve(self) -> None:
        """Do what the controller does between two flushes."""
        core, now_s, actions = self.scheduler, self.now_s, []
        self._free_s = now_s
        while self._inbox and self._free_s < now_s + FLUSH_PERIOD_S:
            events, source = self._inbox.popleft()
            self._free_s += self._costs.message_s
            for event in events:
                actions += core.handle(event, source, now_s, places=False)
        actions += core.place(now_s)
        if (due_s := core.next_deadline_s()) is not None and due_s <= now_s:
            actions += core.handle(Tick(), NOBODY, now_s)
        self._perform(actions)
        if not self._inbox:
            self.wake_count += 1
            self._free_s = max(self._free_s, now_s + core.roster.pause_s())

    def _perform(self, actions: list[Action]) -> None:
        roster, costs = self.scheduler.roster, self._costs
        placed: dict[EngineId, list[Part]] = {}
        for action in actions:
            if isinstance(action, PlaceBatch):
                numbers = range(action.number, action.number + action.count)
                period_s = roster.engines[action.engine_id].period_s if action.count > 1 else 0
                part = Part(action.session_id, action.run, numbers, period_s)
                placed.setdefault(action.engine_id, []).append(part)
            elif isinstance(action, EndBatch):
                self._free_s += action.count * costs.task_s
                if self._is_item(action.session_id, action.number):
                    self._left_count -= action.count
                else:
                    self.ended_s |= dict.fromkeys(action.task_ids(), self.now_s)
        is_last = len(self.scheduler.tasks) == roster.load_count
        for engine_id, parts in placed.items():
            self.refill_count += 1
            self._send(partial(self.engines[engine_id].take, parts, is_last=is_last))
        for action in actions:
            if isinstance(action, RecallTasks):
                self.recall_count += 1
                self._free_s += len(action.task_ids) * costs.recall_s
                self._send(partial(self.engines[action.engine_id].give_back, action.task_ids))

    def _send(self, arrive: Callable[[], None]) -> None:
        self._free_s += self._costs.message_s
        self.at(self._free_s + LATENCY_S, arrive)
