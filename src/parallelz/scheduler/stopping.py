"""Stops tasks: takes them out of queues, recalls or interrupts them, or kills their engine."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Container, Iterator, Sequence

from parallelz.ids import EngineId, SessionId, TaskId, TaskSpan, spans_of
from parallelz.protocol.messages import AbortTasks, CancelTasks
from parallelz.scheduler.alarms import Alarm
from parallelz.scheduler.batch import Batch
from parallelz.scheduler.board import Board
from parallelz.scheduler.events import EnginePaused, KillEngine, StopTask
from parallelz.scheduler.hosts import options_of
from parallelz.scheduler.roster import Engine
from parallelz.scheduler.task import ENDED, Stop

INTERRUPT_GRACE_S = 2.0  # from interrupting a task that ran too long to killing its engine
CANCEL_GRACE_MAX_S = 3600.0

BLOCK_BITS = 1024
BLOCKS_COUNT_MAX = 100_000
RANGES_COUNT_MAX = 1000  # per client, for different sets of engines

EngineIds = frozenset[EngineId] | None


class EarlyStops:
    """Orders to abort tasks that have not arrived yet, because orders overtake submissions.

    An order is kept until its task arrives. If there are too many, the oldest are forgotten.
    """

    def __init__(self) -> None:
        # By client and block of numbers, and then by the engines of an order: a bit per task.
        self._blocks: OrderedDict[tuple[SessionId, int], dict[EngineIds, int]] = OrderedDict()
        self._below: dict[SessionId, dict[EngineIds, int]] = {}

    def __bool__(self) -> bool:
        return bool(self._blocks or self._below)

    def add(
        self, source: SessionId, first: int, end: int, engine_ids: list[EngineId] | None
    ) -> None:
        """Keep a client's order to abort its tasks with numbers from `first` to before `end`.

        With `engine_ids`, the order applies only to tasks for these engines.
        """
        only = None if engine_ids is None else frozenset(engine_ids)
        for block, mask in _masks(first, end):
            bits = self._blocks.setdefault((source, block), {})
            bits[only] = bits.get(only, 0) | mask
            if len(self._blocks) > BLOCKS_COUNT_MAX:
                self._blocks.popitem(last=False)

    def add_below(
        self, number_end: int, source: SessionId, engine_ids: list[EngineId] | None
    ) -> None:
        """Keep a client's order to abort all of its tasks with numbers below `number_end`.

        With `engine_ids`, the order applies only to tasks for these engines.
        """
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

    def take(self, batch: Batch) -> bool:
        """Return whether tasks that have just arrived must be aborted, and drop those orders.

        Each order must cover either all tasks of the batch or none; `tells_apart` checks that.
        """
        source = batch.session_id
        orders = [
            only for only, end in self._below.get(source, {}).items() if batch.number < end
        ]
        if not orders:  # tasks arrive in order, so none with a smaller number is missing
            self._below.pop(source, None)
        for block, mask in _masks(batch.number, batch.end):
            bits = self._blocks.get((source, block), {})
            orders += [only for only, each in bits.items() if each & mask]
            if left := {only: each & ~mask for only, each in bits.items() if each & ~mask}:
                self._blocks[source, block] = left
            else:
                self._blocks.pop((source, block), None)
        return any(only is None or _bound_for(batch, only) for only in orders)

    def tells_apart(self, source: SessionId, first: int, end: int) -> bool:
        """Return whether a stored abort covers only some of a client's arriving tasks.

        If so, they must be accepted one by one, because a batch is aborted as a whole.
        """
        if any(first < below < end for below in self._below.get(source, {}).values()):
            return True
        counts = Counter[EngineIds]()
        for block, mask in _masks(first, end):
            for only, bits in self._blocks.get((source, block), {}).items():
                counts[only] += (bits & mask).bit_count()
        return any(0 < count < end - first for count in counts.values())

    def forget(self, source: SessionId) -> None:
        """Drop the orders of a departed client to abort tasks that have not arrived yet."""
        self._below.pop(source, None)
        for key in [key for key in self._blocks if key[0] == source]:
            del self._blocks[key]


def _masks(first: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the task numbers from `first` to before `end` as pairs of block and bit mask.

    A block has `BLOCK_BITS` numbers. The numbers 1 and 2 give ``(0, 0b110)``.
    """
    while first < end:
        block, place = divmod(first, BLOCK_BITS)
        length = min(end - first, BLOCK_BITS - place)
        yield block, ((1 << length) - 1) << place
        first += length


def abort(board: Board, early_stops: EarlyStops, event: AbortTasks, source: SessionId) -> None:
    """End tasks that have not started; engines are asked to return the ones that they hold."""
    if event.task_ids is None:
        # Tasks submitted after this order may have overtaken it.
        end = event.number_end
        own = [batch for batch in board.tasks.of(source) if batch.number < end]
        batches = [board.tasks.cut(batch, batch.number, end) for batch in own]
        early_stops.add_below(end, source, event.engine_ids)
    else:
        batches = _find(board, early_stops, event.task_ids, source, event.engine_ids)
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
    """Carry out the request of the client `source` to cancel tasks, even running ones.

    Tasks that are on no engine end at once, and those queued on an engine are recalled. Running
    ones are interrupted, and their engine is killed if they outlast the grace period. For tasks
    that have not arrived yet, the order is kept in `early_stops`.
    """
    grace_s = min(max(event.grace_s, 0.0), CANCEL_GRACE_MAX_S)
    batches = _find(board, early_stops, event.task_ids, source, None)
    for batch in batches:
        batch.ask_to_stop(Stop.CANCEL)
        if batch.engine_id is None and batch.state is not ENDED:
            board.end(batch, "aborted")
    placed = [(batch, batch.engine_id) for batch in batches if batch.engine_id is not None]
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
    """Interrupt the cancelled tasks on an engine that turn out to have started.

    These are the tasks in `kept`, which the engine could not give back, and the first task in
    its queue, because an engine cannot answer while its task holds the GIL.
    """
    current = engine.current
    if current is not None and current.stop is Stop.CANCEL:
        kept = [current.id, *kept]
    for task_id in kept:
        batch = board.tasks.find(task_id)
        if (
            batch is not None
            and (batch.stop, batch.engine_id) == (Stop.CANCEL, engine.id)
            and Alarm.KILL not in board.alarms.by_task.get(task_id, ())
        ):
            _order_stop(board, board.tasks.alone(batch, task_id), engine, engine.cancel_grace_s)


def _find(
    board: Board,
    early_stops: EarlyStops,
    tasks: Sequence[TaskId | TaskSpan],
    source: SessionId,
    engine_ids: list[EngineId] | None,
) -> list[Batch]:
    """Return batches of exactly the unfinished tasks that an abort or cancellation names.

    For tasks that have not arrived yet, the order is kept in `early_stops`. Only the client of
    a task (`source`) can stop it before it arrives.
    """
    found: list[Batch] = []
    reached: dict[SessionId, int] = {}  # a second lookup would split a batch that was found
    for session_id, first, end in sorted(spans_of(tasks)):
        number = max(first, reached.get(session_id, 0))
        while number < end:
            if (batch := board.tasks.at(session_id, number)) is not None:
                found.append(board.tasks.cut(batch, number, end))
                number = found[-1].end
            elif session_id != source or board.is_known(source, number):
                number += 1
            else:
                missing_end = end if board.ended[source].is_new(number) else number + 1
                early_stops.add(source, number, missing_end, engine_ids)
                number = missing_end
        reached[session_id] = number
    return found


def interrupt(board: Board, task: Batch, engine: Engine, grace_s: float) -> None:
    """Interrupt a task; its engine is killed if it has not stopped after `grace_s` seconds.

    If the task is running, the tasks behind it are taken back, because a kill would lose them.
    """
    board.recall(engine, engine.placed if engine.current is task else [task])
    _order_stop(board, task, engine, grace_s)


def _order_stop(board: Board, task: Batch, engine: Engine, grace_s: float) -> None:
    if engine.current is task:
        engine.is_late = True
        board.roster.sort(engine)
    board.actions.append(StopTask(engine.id, task.id, task.placed_count, grace_s))
    board.alarms.set(task.id, Alarm.KILL, board.now_s + grace_s)


def postpone(board: Board, event: EnginePaused) -> None:
    """Postpone the time limit or the kill of a task for as long as its engine is paused."""
    engine = board.roster.by_session.get(event.session_id)
    task = None if engine is None else engine.current
    if task is not None and task.id in board.alarms.by_task:
        due_s, alarm = board.alarms.by_task[task.id]
        board.alarms.set(task.id, alarm, due_s + event.span_s)


def kill(board: Board, task: Batch) -> None:
    """Kill the engine of a task that has not stopped in time, if the task is running there.

    This is the last resort for a cancelled or overdue task that ignores its interrupt. The
    check is repeated after a short while, until the task has ended.
    """
    assert task.engine_id is not None
    engine = board.roster.engines[task.engine_id]
    board.alarms.set(task.id, Alarm.KILL, board.now_s + INTERRUPT_GRACE_S)
    # If the connection broke, results of earlier tasks may still be on their way.
    if engine.current is task or engine.kept_id == task.id:
        what = "ran too long" if task.stop is Stop.OVERRUN else "was cancelled"
        reason = f"killed, as its task {task.name} {what} and did not stop"
        board.actions.append(KillEngine(engine.id, reason))
        if task.stop is Stop.OVERRUN:
            engine.overrun_limit_s = options_of(task).max_runtime_s


def blame_overrun(running: Batch, engine: Engine) -> None:
    """Mark the last task of a lost engine as overdue, if a time limit has killed the engine.

    A task that holds the GIL also holds up the results before it, so an earlier task was
    suspected until those were recovered.
    """
    limit_s = options_of(running).max_runtime_s
    if running.stop is Stop.NO and 0 < limit_s <= engine.overrun_limit_s:
        running.ask_to_stop(Stop.OVERRUN)


def _bound_for(batch: Batch, engine_ids: Container[EngineId]) -> bool:
    if batch.engine_id is not None:
        return batch.engine_id in engine_ids
    return batch.engine_ids is not None and any(e in engine_ids for e in batch.engine_ids)
