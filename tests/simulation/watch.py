"""What the scheduler was told and what it decided, seen from outside.

`WatchedScheduler` is the real one, between two looks at what passes: events in, actions out. So
promises can be checked of what no client hears of, and where no history is kept.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from parallelz.ids import (
    EngineId,
    SessionId,
    TaskId,
    TaskSpan,
    number_of,
    session_of,
    spans_of,
    task_id_of,
)
from parallelz.protocol.messages import (
    AbortTasks,
    CancelTasks,
    DrainEngines,
    EngineDied,
    EngineInfo,
    EngineLeft,
    Status,
    SubmitDirect,
    SubmitMap,
    SubmitMessage,
    SubmitTask,
    TaskFinished,
)
from parallelz.scheduler.events import (
    Action,
    ClientForgotten,
    EndBatch,
    EngineArrived,
    Event,
    PlaceBatch,
)
from parallelz.scheduler.placement import Draw, Room
from parallelz.scheduler.scheduler import Scheduler
from parallelz.scheduler.task import TaskState
from simulation.reservations import breaches


class Placement(NamedTuple):
    """A task was sent to an engine."""

    now_s: float
    engine_id: EngineId
    run: int


class Decision(NamedTuple):
    """How a task ended."""

    now_s: float
    status: Status
    engine_id: EngineId  # or NOWHERE
    run_count: int  # as the scheduler counts them


class Loss(NamedTuple):
    """An engine was lost."""

    now_s: float
    is_counted: bool  # somebody knew how many tasks it had started


class Snapshot:
    """All that has passed.

    Attributes
    ----------
    submitted
        When each task came, in the order in which they did.
    placements, ends
        What became of each; more than one end is a bug.
    engines, infos, losses, forgotten
        Engines that came, by id and by session, and that were lost; and when clients were
        forgotten.
    joined_s, joined_as
        When each engine joined first, and what it was called, by all controllers.
    lost_s
        Each time that an engine was lost: one that was given up may have come back.
    given_up
        Engines of which clients were told that they are gone.
    drained
        Engines that were to take nothing new. The next controller does not know that.
    stopped_early, stopped_waiting
        Tasks that were to be stopped before they had come; and those that were when they had
        not been placed, with the time of the last such order.
    """

    def __init__(self) -> None:
        self.submitted: dict[TaskId, float] = {}
        self.placements: dict[TaskId, list[Placement]] = {}
        self.ends: dict[TaskId, list[Decision]] = {}
        self.engines: dict[EngineId, EngineInfo] = {}
        self.infos: dict[SessionId, EngineInfo] = {}
        self.losses: dict[EngineId, Loss] = {}
        self.lost_s: dict[EngineId, list[float]] = {}
        self.joined_s: dict[SessionId, float] = {}
        self.joined_as: dict[SessionId, dict[EngineId, None]] = {}
        self.given_up: dict[EngineId, None] = {}
        self.forgotten: dict[SessionId, float] = {}
        self.drained: dict[EngineId, None] = {}
        self.stopped_early: dict[TaskId, None] = {}
        self.stopped_waiting: dict[TaskId, float] = {}
        self.paused: set[tuple[EngineId, float]] = set()
        self.throttled: set[TaskId] = set()  # they have waited after a kill for memory
        self.breaches: list[str] = []  # see `reservations`
        self._orders: dict[SessionId, list[tuple[int, list[EngineId] | None]]] = {}
        self._named: dict[TaskId, list[list[EngineId] | None]] = {}

    def end_of(self, task_id: TaskId) -> Decision | None:
        """Return how a task ended, None: it has not."""
        ends = self.ends.get(task_id)
        return ends[0] if ends else None

    def is_paused(self, engine_id: EngineId, now_s: float) -> bool:
        """Return whether an engine was kept from some tasks when it got tasks then."""
        return (engine_id, now_s) in self.paused

    # -- what comes in ---------------------------------------------------------------------

    def see_event(
        self, scheduler: Scheduler, event: Event, source: SessionId, now_s: float
    ) -> None:
        """Look at an event before the scheduler does."""
        match event:
            case SubmitTask() | SubmitMap() | SubmitDirect():
                self._see_submission(event, source, now_s)
            case AbortTasks():
                self._see_abort(scheduler, event, source, now_s)
            case CancelTasks():
                self._see_order(scheduler, _each_id(event.task_ids), None, source, now_s)
            case EngineArrived():
                engine = event.engine
                self.engines[engine.engine_id] = self.infos[engine.session_id] = engine
                self.joined_s.setdefault(engine.session_id, now_s)
                self.joined_as.setdefault(engine.session_id, {})[engine.engine_id] = None
            case EngineDied():
                lost = self.infos.get(event.session_id)  # it may have joined another controller
                if lost is not None:
                    before = self.losses.get(lost.engine_id)  # it was given up, and came back
                    is_counted = event.started_count >= 0
                    is_counted = is_counted and (before is None or before.is_counted)
                    self.losses[lost.engine_id] = Loss(now_s, is_counted)
                    self.lost_s.setdefault(lost.engine_id, []).append(now_s)
            case ClientForgotten():
                self.forgotten[event.session_id] = now_s
            case DrainEngines():
                self.drained.update(dict.fromkeys(event.engine_ids))
            case _:
                pass

    def _see_submission(self, event: SubmitMessage, source: SessionId, now_s: float) -> None:
        if isinstance(event, SubmitTask):
            self._see_task(event.task_id, source, now_s, None)
            return
        engine_ids: Sequence[EngineId | None]
        if isinstance(event, SubmitMap):
            engine_ids = [None] * len(event.items)
        else:
            engine_ids = event.engine_ids
        for index, engine_id in enumerate(engine_ids):
            task_id = task_id_of(source, event.first_number + index)
            self._see_task(task_id, source, now_s, engine_id)

    def _see_task(
        self, task_id: TaskId, source: SessionId, now_s: float, engine_id: EngineId | None
    ) -> None:
        if task_id in self.submitted:
            return
        self.submitted[task_id] = now_s
        number = number_of(task_id)
        orders = self._named.pop(task_id, [])
        orders += [only for end, only in self._orders.get(source, ()) if number < end]
        if any(only is None or engine_id in only for only in orders):
            self.stopped_early[task_id] = None

    def _see_abort(
        self, scheduler: Scheduler, event: AbortTasks, source: SessionId, now_s: float
    ) -> None:
        task_ids = _each_id(event.task_ids or ())
        if event.task_ids is None:
            self._orders.setdefault(source, []).append((event.number_end, event.engine_ids))
            own = (t for batch in scheduler.tasks.of(source) for t in batch.task_ids())
            task_ids = [task_id for task_id in own if number_of(task_id) < event.number_end]
        self._see_order(scheduler, task_ids, event.engine_ids, source, now_s)

    def _see_order(
        self,
        scheduler: Scheduler,
        task_ids: Iterable[TaskId],
        engine_ids: list[EngineId] | None,
        source: SessionId,
        now_s: float,
    ) -> None:
        for task_id in task_ids:
            task = scheduler.tasks.find(task_id)
            if task is not None:
                targets = task.engine_ids or ()
                is_meant = engine_ids is None or any(e in engine_ids for e in targets)
                if is_meant and task.state is not TaskState.PLACED:
                    self.stopped_waiting[task_id] = now_s
            elif task_id not in self.submitted and session_of(task_id) == source:
                self._named.setdefault(task_id, []).append(engine_ids)

    # -- what comes out --------------------------------------------------------------------

    def see_actions(self, actions: list[Action], now_s: float) -> None:
        """Look at what the scheduler has decided."""
        for action in actions:
            match action:
                case PlaceBatch():
                    placement = Placement(now_s, action.engine_id, action.run)
                    for task_id in action.task_ids():
                        self.placements.setdefault(task_id, []).append(placement)
                case EndBatch():
                    decision = Decision(
                        now_s, action.status, action.engine_id, action.run_count
                    )
                    for task_id in action.task_ids():
                        self.ends.setdefault(task_id, []).append(decision)
                case EngineLeft():
                    self.given_up[action.engine_id] = None
                case _:
                    pass


class WatchedScheduler(Scheduler):
    """The scheduler, and a `Snapshot` that sees all that passes."""

    def __init__(
        self,
        watch: Snapshot,
        scheme: type[Room],
        hwm: int | None,
        draw: Draw,
        first_run: int = 0,
    ) -> None:
        super().__init__(scheme, hwm, draw, first_run)
        self._watch = watch
        place = self.roster.place

        def watched_place(engine, batch):
            # Only some tasks may fill a gap in a reservation, or run beside an actor.
            if engine.is_held or engine.actor_count:
                watch.paused.add((engine.id, self.board.now_s))
            for lane in self.roster.planned:
                for waiting in lane.queue.batches() if lane.needs.is_throttled else ():
                    watch.throttled.update(waiting.task_ids())
            place(engine, batch)

        self.roster.place = watched_place

    def handle(
        self, event: Event, source: SessionId, now_s: float, *, places: bool = True
    ) -> list[Action]:
        """See `Scheduler.handle`."""
        self._watch.see_event(self, event, source, now_s)
        lone = self.lone_success(event, source) if isinstance(event, TaskFinished) else None
        foretold = lone and (lone.number, "ok", lone.engine_id, lone.run_count + 1, True)
        is_sent = places and isinstance(event, SubmitTask)
        placed = self.lone_placement(event, source) if is_sent else None
        actions = super().handle(event, source, now_s, places=places)
        if placed is not None:  # the engine may have this task already
            assert [action for action in actions if isinstance(action, PlaceBatch)] == [placed]
        if foretold:  # the client may have this answer already
            (end,) = (action for action in actions if isinstance(action, EndBatch))
            ended = (end.number, end.status, end.engine_id, end.run_count, end.by_result)
            assert ended == foretold
        self._see(actions, now_s)
        return actions

    def place(self, now_s: float) -> list[Action]:
        """See `Scheduler.place`."""
        actions = super().place(now_s)
        self._see(actions, now_s)
        return actions

    def _see(self, actions: list[Action], now_s: float) -> None:
        self._watch.see_actions(actions, now_s)
        self._watch.breaches += breaches(self, actions)
        paused = [place for places in self.board.planner.paused.values() for place in places]
        for action in actions:
            if isinstance(action, PlaceBatch):
                engine = self.roster.engines[action.engine_id]
                if engine.id in paused or engine.info.peer.host_id in paused:
                    self._watch.paused.add((engine.id, now_s))


def _each_id(tasks: Iterable[TaskId | TaskSpan]) -> list[TaskId]:
    spans = spans_of(tasks)
    return [task_id_of(client, n) for client, first, end in spans for n in range(first, end)]
