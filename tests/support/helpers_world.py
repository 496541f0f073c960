"""The cluster around the scheduler, as a state machine plays it, and what it was promised.

Engines are faithful where it matters: what is sent to one may still be on its way when it is
asked back, what it sends may be on its way when it dies, and its work queue is the real one.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import takewhile

from helpers_queue import batch_of
from helpers_scheduler import NOBODY, engine_session
from simulation.invariants import validate

from parallelz.engine.tasks.workqueue import QueuedTask, WorkQueue
from parallelz.ids import EngineId, SessionId, TaskId, number_of, session_of
from parallelz.protocol.error_info import ErrorInfo
from parallelz.protocol.messages import (
    BatchFinished,
    Dependency,
    EngineInfo,
    PeerInfo,
    SubmitMap,
    SubmitTask,
    TaskFinished,
    TaskOptions,
)
from parallelz.protocol.outputs import Outputs
from parallelz.scheduler.events import (
    Action,
    AskValues,
    EndBatch,
    EngineArrived,
    Event,
    KillEngine,
    LookUpTasks,
    PlaceBatch,
    RecallTasks,
    ReleaseEngine,
    StopTask,
    Warn,
)
from parallelz.scheduler.scheduler import Scheduler
from parallelz.scheduler.task import Stop, TaskState

NOT_SET_UP = ErrorInfo("InitializerFailed", "the initializer load raised OSError")
GPU_FULL = Outputs(is_gpu_full=True)


@dataclass
class Known:
    """What the world knows of a task that it submitted."""

    session: SessionId
    number: int
    options: TaskOptions = field(default_factory=TaskOptions)
    direct: EngineId | None = None
    message: SubmitMap | SubmitTask | None = None
    starts: int = 0  # that count against its retries
    ok_runs: int = 0
    full_count: int = 0  # of its starts that found the GPU full
    refused: set[int] = field(default_factory=set)
    stop_asked: bool = False  # aborted or cancelled
    not_before_s: float = 0.0
    where: int | None = None  # as far as the scheduler has been told
    ran_on: int | None = None


@dataclass
class SimulatedEngine:
    """An engine, as far as the scheduler can tell."""

    info: EngineInfo
    inbox: list[PlaceBatch] = field(default_factory=list)
    queue: WorkQueue = field(default_factory=WorkQueue)
    running: QueuedTask | None = None
    results: list[TaskFinished] = field(default_factory=list)  # on their way to the scheduler
    recalls: list[RecallTasks] = field(default_factory=list)
    started_count: int = 0
    is_draining: bool = False
    is_dismissed: bool = False
    is_released: bool = False
    is_to_die: bool = False


class Cluster:
    """Feeds the scheduler, plays engines, and checks each action against what was promised."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self.now_s = 0.0
        self.known: dict[TaskId, Known] = {}
        self.ended: dict[TaskId, str] = {}
        self.engines: dict[int, SimulatedEngine] = {}
        self.engine_count = 0
        self.starts: dict[tuple[SessionId, int], list[int]] = {}  # of direct tasks
        self.lookups: list[TaskId] = []
        self.told: list[
            tuple[SessionId, int]
        ] = []  # of an initializer that failed on an engine
        self.asked_values: list[tuple[SessionId, TaskId]] = []
        self.journal: list[tuple[Event, SessionId, float, list[Action]]] = []

    def feed(self, event: Event, source: SessionId = NOBODY) -> list[Action]:
        """Hand over one event; check each action."""
        self.now_s += 0.004
        is_single = isinstance(event, SubmitTask)
        foretold = self.scheduler.lone_placement(event, source) if is_single else None
        actions = self.scheduler.handle(event, source, self.now_s)
        assert foretold is None or foretold in actions
        self.journal.append((event, source, self.now_s, actions))
        if isinstance(event, TaskFinished) and event.outputs == GPU_FULL:
            self._note_room(source)
        for action in actions:
            self._check(action)
        placed = {a.engine_id for a in actions if isinstance(a, PlaceBatch)}
        for engine_id in sorted(placed):
            self._check_priority(engine_id)
        return actions

    # -- promises --------------------------------------------------------------------------

    def _check(self, action: Action) -> None:  # noqa: C901 - one arm for each action
        match action:
            case PlaceBatch():
                for task_id in action.task_ids():
                    self._check_placed(task_id, action.engine_id)
                self.engines[action.engine_id].inbox.append(action)
            case EndBatch():
                for task_id in action.task_ids():
                    self._check_ended(task_id, action)
            case RecallTasks():
                self.engines[action.engine_id].recalls.append(action)
            case StopTask():
                stopped = self.scheduler.tasks.find(action.task_id)
                assert stopped is not None
                assert stopped.stop in (Stop.CANCEL, Stop.OVERRUN), "nobody wants it stopped"
            case KillEngine():
                placed = self.scheduler.roster.engines[action.engine_id].placed
                stops = {batch.stop for batch in placed}
                assert stops & {Stop.CANCEL, Stop.OVERRUN}, "killed it for nothing"
                self.engines[action.engine_id].is_to_die = True
            case ReleaseEngine():
                engine = self.engines[action.engine_id]
                assert engine.is_draining, "released an engine that nobody drains"
                assert not self._holds_any(action.engine_id), "released with something to do"
                engine.is_released = True
            case LookUpTasks():
                self.lookups += action.task_ids
            case AskValues():
                self.asked_values += [(action.session_id, t) for t in action.task_ids]
            case Warn() if NOT_SET_UP.evalue in action.text:
                self.told.append((action.session_id, int(action.text.split()[1])))
            case _:
                pass

    def _note_room(self, source: SessionId) -> None:
        """The scheduler may drain engines for a full GPU, but never the last one."""
        roster = self.scheduler.roster
        drained = [
            self.engines[each.id]
            for each in roster.engines.values()
            if each.is_draining and not self.engines[each.id].is_draining
        ]
        if drained:
            assert roster.by_session[source].is_draining, "the failed worker stays"
            assert any(each.takes_tasks for each in roster.engines.values()), "none stays"
        for engine in drained:
            engine.is_draining = True

    def _holds_any(self, engine_id: EngineId) -> bool:
        return any(known.where == engine_id for known in self.known.values())

    def _check_placed(self, task_id: TaskId, engine_id: EngineId) -> None:
        known = self.known[task_id]
        assert task_id not in self.ended, "placed after its end"
        assert engine_id in self.engines, "placed on an engine that is not there"
        assert known.where is None, "placed twice"
        assert not known.stop_asked, "placed after it was aborted"
        assert self.now_s >= known.not_before_s - 1e-9, "retried too early"
        known.where = engine_id
        engine = self.engines[engine_id]
        assert not engine.is_dismissed, "placed on an engine that was told to end"
        if known.direct is not None:
            assert engine_id == known.direct, "a direct task on another engine"
            return
        options = known.options
        assert not engine.is_draining, "a drained engine got something new"
        assert options.engine_ids is None or engine_id in options.engine_ids, "not its target"
        assert set(options.labels) <= set(engine.info.labels), "labels"
        for name, amount in options.resources.items():
            assert engine.info.resources.get(name, 0.0) >= amount, "resources"
        assert engine_id not in known.refused, "sent where it was refused"
        for dependency in (options.after, options.follow):
            assert dependency is None or self.is_met(dependency), "too early"
        assert all(self.ended.get(t) == "ok" for t in options.inputs), "without its inputs"
        if options.follow is not None:
            places = {self.known[t].ran_on for t in options.follow.task_ids if t in self.ended}
            assert engine_id in places - {None} or places <= {None}, "did not follow"

    def _check_priority(self, engine_id: int) -> None:
        """An engine that had nothing to do got one of the tasks that matter most."""
        core = self.scheduler.roster.engines.get(EngineId(engine_id))
        if core is None or len(core.placed) != 1 or core.current is None:
            return
        got = core.current
        if got.engine_ids is not None and got.options is None:
            return
        planner = self.scheduler.board.planner
        for lane in core.lanes:
            for batch in lane.queue.batches():
                choice = planner.choice_for(batch, lane, self.now_s)
                if core.id in choice.avoided or core.info.peer.host_id in choice.avoided_hosts:
                    continue  # it waits for an engine that has not failed it
                assert batch.priority <= got.priority, f"{batch} should have gone before {got}"

    def _check_ended(self, task_id: TaskId, action: EndBatch) -> None:
        status = action.status
        known = self.known[task_id]
        assert task_id not in self.ended, "ended twice"
        options = known.options
        match status:
            case "ok":
                assert known.ok_runs, "ended well without having run well"
            case "aborted":
                assert known.stop_asked, "aborted without having been asked"
            case "timeout":
                assert options.wait_timeout_s or options.max_runtime_s, "timed out for nothing"
            case "impossible":
                assert action.error is not None
                assert options != TaskOptions() or known.refused, "impossible for no reason"
            case "engine-lost" | "error":
                pass
        if action.error is not None:
            assert action.error.evalue, "without saying why"
        self.ended[task_id] = status
        known.ran_on = None if action.engine_id < 0 else action.engine_id
        known.where = None

    def is_met(self, dependency: Dependency) -> bool:
        """Whether a dependency is satisfied by what has ended."""
        met = [self._counts(t, dependency) for t in dict.fromkeys(dependency.task_ids)]
        return all(met) if dependency.all else any(met)

    def _counts(self, task_id: TaskId, dependency: Dependency) -> bool:
        status = self.ended.get(task_id)
        if status is None:
            return False
        return dependency.success if status == "ok" else dependency.failure

    def is_hopeless(self, dependency: Dependency) -> bool:
        """Whether it is certain that a dependency never will be satisfied."""
        ids = dict.fromkeys(dependency.task_ids)
        if any(task_id in self.lookups for task_id in ids):
            return False
        lost = [t in self.ended and not self._counts(t, dependency) for t in ids]
        return any(lost) if dependency.all else all(lost) and bool(lost)

    def check_state(self) -> None:
        """What must hold between any two events."""
        validate(self.scheduler)
        for task_id, known in self.known.items():
            limit = 1 + max(known.options.retries, 0) + min(known.full_count, 2)
            assert known.starts <= limit, f"{task_id} started {known.starts} times"
            task = self.scheduler.tasks.find(task_id)
            assert (task is None) == (task_id in self.ended), task_id
            if task is None or task.state is not TaskState.WAITING:
                continue
            for dependency in (known.options.after, known.options.follow):
                assert dependency is None or not self.is_hopeless(dependency), (
                    f"{task_id} waits for what cannot come: {dependency}"
                )

    # -- engines ---------------------------------------------------------------------------

    def arrive(self, labels: list[str], resources: dict[str, float]) -> int:
        number = self.engine_count
        self.engine_count += 1
        peer = PeerInfo("host", "host-id", 100 + number)
        info = EngineInfo(EngineId(number), engine_session(number), peer, labels, resources)
        self.engines[number] = SimulatedEngine(info)
        self.feed(EngineArrived(info), engine_session(number))
        return number

    def deliver(self, number: int) -> None:
        """Let what was sent to an engine arrive, and start if it is idle."""
        engine = self.engines[number]
        for action in engine.inbox:
            items = [b""] * action.count
            batch = batch_of(action.session_id, action.number, action.run, None, items)
            engine.queue.extend([batch])
        engine.inbox.clear()
        self._start(number)

    def _start(self, number: int) -> None:
        engine = self.engines[number]
        if engine.running is None and (job := engine.queue.start_next()) is not None:
            engine.running = job
            engine.started_count += 1
            known = self.known[job.task_id]
            known.starts += 1
            if known.direct is not None:
                order = self.starts.setdefault((known.session, number), [])
                assert not order or order[-1] < known.number, "direct tasks out of order"
                order.append(known.number)

    def finish(
        self, number: int, status: str, duration_s: float = 0.0, retry_after_s: float = 0.0
    ) -> None:
        """Let the running task end; its result is on its way, and the next one starts."""
        engine = self.engines[number]
        assert engine.running is not None
        task_id, run = engine.running.task_id, engine.running.run
        engine.running = None
        error = NOT_SET_UP if status == "not set up" else None
        outputs = GPU_FULL if status == "gpu full" else None
        status = "unmet" if error else "error" if outputs else status
        engine.results.append(
            TaskFinished(
                task_id,
                status,  # type: ignore[arg-type]
                10.0,
                10.0 + duration_s,
                error=error,
                outputs=outputs,
                retry_after_s=retry_after_s,
                run=run,
            )
        )
        known = self.known[task_id]
        known.full_count += outputs is not None
        if status == "unmet":
            known.starts -= 1
        self._start(number)

    def report(self, number: int, *, together: bool = False) -> None:
        """Let an engine's first result reach the scheduler, or all that can come with it."""
        results = self.engines[number].results
        message = _first_batch(results) if together else None
        if message is not None:
            for result, _ in map(message.single, range(len(message.data))):
                assert results.pop(0) == result
                self._note_report(number, result)
            self.feed(message, engine_session(number))
        else:
            result = results.pop(0)
            self._note_report(number, result)
            known = self.known[result.task_id]
            is_rerouted = known.direct is None and not known.stop_asked
            is_live = result.task_id not in self.ended
            self.feed(result, engine_session(number))
            told_count = self.told.count((session_of(result.task_id), number))
            assert told_count <= 1, "told twice of a failed initializer"
            if result.error is NOT_SET_UP and is_rerouted and is_live:
                assert told_count, "an initializer failed without a word"

    def _note_report(self, number: int, result: TaskFinished) -> None:
        known = self.known[result.task_id]
        if known.where == number:
            known.where = None
            if result.status == "ok":
                known.ok_runs += 1
            elif result.status == "unmet" and not result.retry_after_s:
                known.refused.add(number)
            delay_s = known.options.retry_delay_s
            if result.status == "error" and delay_s and result.outputs is None:
                known.not_before_s = self.now_s + 0.004 + delay_s
            elif result.status == "unmet":
                known.not_before_s = self.now_s + 0.004 + result.retry_after_s


def _first_batch(results: list[TaskFinished]) -> BatchFinished | None:
    """Return the message with which an engine reports its first results, if it is a batch."""
    session_id, run = session_of(results[0].task_id), results[0].run
    alike = [
        *takewhile(
            lambda each: (
                session_of(each.task_id) == session_id
                and each.run == run
                and each.status == "ok"
            ),
            results,
        )
    ]
    if len(alike) < 2:
        return None
    numbers = [number_of(each.task_id) for each in alike]
    first = numbers[0]
    is_series = numbers == [*range(first, first + len(alike))]
    return BatchFinished(
        session_id,
        first,
        run,
        [each.started_s for each in alike],
        [each.completed_s for each in alike],
        [each.data for each in alike],
        [] if is_series else numbers,
    )
