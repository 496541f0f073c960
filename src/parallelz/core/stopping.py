"""Stops tasks: takes them out of queues, recalls or interrupts them, or kills their engine."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Container, Sequence

from parallelz.core.alarms import Alarm
from parallelz.core.batch import Batch
from parallelz.core.board import Board
from parallelz.core.events import EnginePaused, KillEngine, StopTask
from parallelz.core.roster import Engine
from parallelz.core.task import ENDED, Stop
from parallelz.ids import (
    EngineId,
    SessionId,
    TaskId,
    number_of,
    parse_task_id,
    session_of,
    task_id_of,
)
from parallelz.protocol.messages import AbortTasks, CancelTasks

INTERRUPT_GRACE_S = 2.0  # from interrupting a task that ran too long to killing its engine
CANCEL_GRACE_MAX_S = 3600.0
ORDER_S = 2e-5  # how long it takes to cancel a task; the grace begins after that
PLACED_ORDER_S = 1e-4  # in addition, for an order to an engine, or a task that it gives back

ORDERS_COUNT_MAX = 100_000
RANGES_COUNT_MAX = 1000  # per client, for different sets of engines

EngineIds = frozenset[EngineId] | None


class EarlyStops:
    """Orders to abort tasks that have not arrived yet, because orders overtake submissions.

    An order is kept until its task arrives. If there are too many, the oldest are forgotten.
    """

    def __init__(self) -> None:
        self._by_id: OrderedDict[TaskId, set[EngineIds]] = OrderedDict()
        self._below: dict[SessionId, dict[EngineIds, int]] = {}

    def __bool__(self) -> bool:
        return bool(self._by_id or self._below)

    def add(self, task_id: TaskId, engine_ids: list[EngineId] | None) -> None:
        """Keep an order for one task."""
        only = None if engine_ids is None else frozenset(engine_ids)
        self._by_id.setdefault(task_id, set()).add(only)
        if len(self._by_id) > ORDERS_COUNT_MAX:
            self._by_id.popitem(last=False)

    def add_below(
        self, number_end: int, source: SessionId, engine_ids: list[EngineId] | None
    ) -> None:
        """Keep a client's order for all of its tasks with smaller numbers."""
        only = None if engine_ids is None else frozenset(engine_ids)
        if not number_end:
            return
        if only is None:
            self._below[source] = {}  # it includes all earlier orders
        ends = self._below.setdefault(source, {})
        ends.pop(only, None)
        ends[only] = number_end
        if len(ends) > RANGES_COUNT_MAX:
            del ends[next(iter(ends))]

    def take(self, task: Batch) -> bool:
        """Return whether a task that has just arrived must be aborted, and drop that order."""
        ends = self._below.get(task.session_id, {})
        orders = [only for only, end in ends.items() if task.number < end]
        if not orders:  # tasks arrive in order, so none with a smaller number is missing
            self._below.pop(task.session_id, None)
        orders += self._by_id.pop(task.id, ())
        return any(only is None or _bound_for(task, only) for only in orders)

    def may_be_for(self, source: SessionId, first: int, end: int) -> bool:
        """Whether any order may be for one of these consecutive tasks of a client."""
        if any(first < below for below in self._below.get(source, {}).values()):
            return True
        ids = self._by_id
        return bool(ids) and any(task_id_of(source, n) in ids for n in range(first, end))

    def forget(self, source: SessionId) -> None:
        """Drop all orders of a client."""
        self._below.pop(source, None)
        for task_id in [each for each in self._by_id if session_of(each) == source]:
            del self._by_id[task_id]


def abort(board: Board, early_stops: EarlyStops, event: AbortTasks, source: SessionId) -> None:
    """End tasks that have not started; engines are asked to return the ones that they hold."""
    if event.task_ids is None:
        # Tasks submitted after this order may have overtaken it.
        end = event.number_end
        own = [batch for batch in board.tasks.of(source) if batch.number < end]
        batches = [board.tasks.cut(batch, batch.number, end) for batch in own]
        early_stops.add_below(end, source, event.engine_ids)
    else:
        batches = board.tasks.exactly(event.task_ids)
        for task_id in _yet_to_arrive(board, event.task_ids, source):
            early_stops.add(task_id, event.engine_ids)
    recalls: dict[EngineId, list[Batch]] = {}
    for batch in batches:
        if event.engine_ids is not None and not _bound_for(batch, event.engine_ids):
            continue
        batch.ask_to_stop(Stop.ABORT)
        if batch.engine_id is not None:
            recalls.setdefault(batch.engine_id, []).append(batch)
        elif batch.state is not ENDED:
            board.end(batch, "aborted")
    for engine_id, placed in recalls.items():
        board.recall(board.roster.engines[engine_id], placed)


def cancel(
    board: Board, early_stops: EarlyStops, event: CancelTasks, source: SessionId
) -> None:
    """End tasks, and interrupt those that are running."""
    grace_s = min(max(event.grace_s, 0.0), CANCEL_GRACE_MAX_S)
    for task_id in _yet_to_arrive(board, event.task_ids, source):
        early_stops.add(task_id, None)
    batches = board.tasks.exactly(event.task_ids)
    for batch in batches:
        batch.ask_to_stop(Stop.CANCEL)
        if batch.engine_id is None and batch.state is not ENDED:
            board.end(batch, "aborted")
    placed = [(batch, batch.engine_id) for batch in batches if batch.engine_id is not None]
    stock_count = max(
        (board.roster.engines[each].placed.count for _, each in placed), default=0
    )
    grace_s += len(event.task_ids) * ORDER_S + max(len(placed), stock_count) * PLACED_ORDER_S
    recalls: dict[Engine, list[Batch]] = {}
    for batch, engine_id in placed:
        engine = board.roster.engines[engine_id]
        if batch.count == 1:
            interrupt(board, batch, engine, grace_s)
        else:  # an order for each task of each stock would keep the controller busy for long
            recalls.setdefault(engine, []).append(batch)
    for engine, stock in recalls.items():
        engine.cancel_grace_s = grace_s
        board.recall(engine, engine.placed if engine.current in stock else stock)
        follow_up(board, engine)


def follow_up(board: Board, engine: Engine, kept: Sequence[TaskId] = ()) -> None:
    """Interrupt those tasks of a cancelled stock that turn out to have started.

    These are the ones that the engine has `kept`, and its first, because an engine cannot
    answer while its task holds the GIL.
    """
    current = engine.current
    if current is not None and current.stop is Stop.CANCEL:
        kept = [current.id, *kept]
    for task_id in kept:
        batch = board.tasks.find(task_id)
        if (
            batch is not None
            and (batch.stop, batch.engine_id) == (Stop.CANCEL, engine.id)
            and task_id not in board.alarms.by_task
        ):
            _order_stop(board, board.tasks.alone(batch, task_id), engine, engine.cancel_grace_s)


def _yet_to_arrive(board: Board, task_ids: list[TaskId], source: SessionId) -> list[TaskId]:
    """Return those of these tasks that are a client's own, and are not known yet."""
    own = (each for each in task_ids if parse_task_id(each) and session_of(each) == source)
    return [task_id for task_id in own if not board.is_known(source, number_of(task_id))]


def interrupt(board: Board, task: Batch, engine: Engine, grace_s: float) -> None:
    """Interrupt a task if it runs, and recall what a kill of its engine would lose."""
    board.recall(engine, engine.placed if engine.current is task else [task])
    _order_stop(board, task, engine, grace_s)


def _order_stop(board: Board, task: Batch, engine: Engine, grace_s: float) -> None:
    if engine.current is task:
        engine.is_late = True
        board.roster.sort(engine)
    board.actions.append(StopTask(engine.id, task.id, task.placed_count, grace_s))
    board.alarms.set(task.id, Alarm.KILL, board.now_s + grace_s)


def postpone(board: Board, event: EnginePaused) -> None:
    """Move the time limit, or the end of the grace, of the task on a paused engine."""
    engine = board.roster.by_session.get(event.session_id)
    task = None if engine is None else engine.current
    if task is not None and task.id in board.alarms.by_task:
        due_s, alarm = board.alarms.by_task[task.id]
        board.alarms.set(task.id, alarm, due_s + event.span_s)


def kill(board: Board, task: Batch) -> None:
    """Kill the engine of a task that has not stopped in time, if the task is running there."""
    assert task.engine_id is not None
    engine = board.roster.engines[task.engine_id]
    board.alarms.set(task.id, Alarm.KILL, board.now_s + INTERRUPT_GRACE_S)
    # If the connection broke, results of earlier tasks may still be on their way.
    if engine.current is task or engine.kept_id == task.id:
        what = "ran too long" if task.stop is Stop.OVERRUN else "was cancelled"
        reason = f"killed, as its task {task.name} {what} and did not stop"
        board.actions.append(KillEngine(engine.id, reason))


def _bound_for(batch: Batch, engine_ids: Container[EngineId]) -> bool:
    if batch.engine_id is not None:
        return batch.engine_id in engine_ids
    return batch.engine_ids is not None and any(e in engine_ids for e in batch.engine_ids)
