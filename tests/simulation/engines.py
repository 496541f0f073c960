"""A simulated engine: the real queue of tasks between two simulated threads."""

from __future__ import annotations

import math
from array import array
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from parallelz.engine.crash_log.log import Series
from parallelz.engine.tasks.results import LoggedResults, Results
from parallelz.engine.tasks.workqueue import QueuedBatch, QueuedTask, WorkQueue
from parallelz.errors import UnknownFunction
from parallelz.ids import Digest, EngineId, TaskId, task_id_of
from parallelz.protocol.buffers import Buffer
from parallelz.protocol.envelope import Item
from parallelz.protocol.error_info import ErrorInfo
from parallelz.protocol.known_definitions import KnownDefinitions
from parallelz.protocol.messages import (
    ActorChanged,
    BatchFinished,
    ClearNamespace,
    CloseActor,
    DefineFunction,
    DropTasks,
    EngineReturned,
    Goodbye,
    InterruptTask,
    Message,
    NamespaceCleared,
    Refused,
    RunBatch,
    RunTask,
    StopEngine,
    TaskFinished,
    TasksDropped,
    Welcome,
)
from parallelz.protocol.outputs import Outputs
from parallelz.protocol.roles import ToEngine
from parallelz.protocol.slices import Times
from simulation.network import Network
from simulation.peers import Result, SimProcess
from simulation.work import (
    BROKEN,
    BUSY_S,
    HEAD,
    Finish,
    Run,
    SimWork,
    Witness,
    pickles_of,
    result_of,
    unframed,
    work_in,
)

RESULTS_PERIOD_S = 0.002  # as in `engine.engine`
RESCUE_PERIOD_S = 0.005
LINGER_S = 0.3  # from the order to stop to the end of the process
GPU_FULL = ErrorInfo("OutOfMemoryError", "as the payload says")


class _Arrived(NamedTuple):
    """What came with a task besides what is in its `QueuedTask`."""

    inputs: list[int]
    is_known: bool  # its function


class SimEngine(SimProcess):
    """Runs what it is sent, in simulated time.

    Parameters
    ----------
    on_end
        Called with the engine and the cause when it ends.
    labels, resources
        What it says of itself.
    """

    def __init__(
        self,
        network: Network,
        name: str,
        host: str,
        pid: int,
        witness: Witness,
        on_end: Callable[[SimEngine, str], None],
        labels: Sequence[str] = (),
        resources: Mapping[str, float] | None = None,
    ) -> None:
        super().__init__(network, name, "engine", host, pid)
        self.labels = list(labels)
        self.resources = dict(resources or {})
        self.engine_id = EngineId(-1)
        self.is_broken = False
        self.actors: dict[TaskId, None] = {}
        self.started_count = 0
        self.ended_s = float("inf")  # Unix time
        self._witness = witness
        self._on_end = on_end
        self._queue = WorkQueue()
        self._functions: KnownDefinitions[str] = KnownDefinitions()
        self._arrived: dict[tuple[TaskId, int], _Arrived] = {}
        self._current: tuple[QueuedTask, SimWork, float] | None = None  # and since when
        self._end_s: float | None = None  # of what runs
        self._results = Results(self._queue)
        self._list: _Log | None = None  # for the next result of a batch
        self._bulk_controller_id = ""
        self._is_armed = False
        self._clears: list[str] = []
        self._is_stopping = False
        self._main = self.loop(self._step_main)
        self._io = self.loop(self._step_io)
        self.bulk = self.link("bulk", ToEngine, self._main)
        self.control = self.link("control", ToEngine, self._io)
        self.control.introduction = self._introduce

    @property
    def started(self) -> list[TaskId]:
        """What it has started and whose results the controller may not have."""
        self._queue._part_first()
        return list(self._queue._open_runs())

    @property
    def finished(self) -> list[Result]:
        """These results, as far as there are any."""
        self._results.put_on(self.bulk)  # which will not send them any more
        return [
            each
            for link in (self.control, self.bulk)
            for message, buffers in self._results.unacknowledged(link.link)
            for each in _singles(message, buffers)
        ]

    @property
    def is_idle(self) -> bool:
        """Whether it is connected and has nothing left to do or to say."""
        if self.bulk.welcome is None or self.control.welcome is None:
            return False
        return not (
            self._queue
            or self._current
            or self._results
            or self.bulk.sender.kept_count
            or self.control.sender.kept_count
        )

    # -- the main thread: runs tasks, and reads `bulk` between them ------------------------

    def _step_main(self) -> float | None:
        if self._current is not None:
            assert self._end_s is not None
            if self.timeline.now_s < self._end_s:
                return self._end_s  # user code runs: nobody reads `bulk`
            self._finish()
            if not self._queue or self._results_are_due():
                self._flush_results()
                self._take_in_bulk()
        else:
            self._take_in_bulk()
        self._clear_if_asked()
        if not self._is_stopping and (task := self._queue.start_next()) is not None:
            self._start(task)
            return self._end_s
        self._flush_results()
        return self.next_tick_s(self.bulk)

    def _take_in_bulk(self) -> None:
        for message, buffers in self.bulk.receive():
            match message:
                case RunTask():
                    self._queue.extend(
                        [self._queued(message, buffers)], self._bulk_controller_id
                    )
                case RunBatch():
                    batch = self._queued_batch(message, buffers)
                    self._queue.extend([batch], self._bulk_controller_id)
                case DefineFunction():
                    self._functions.put(message.digest, message.name)
                case Welcome():
                    self.engine_id = message.engine_id
                    self._bulk_controller_id = message.controller_id
                case _:
                    pass
        self._results.settle(self.bulk)

    def _queued(self, message: RunTask, buffers: Sequence[Buffer]) -> QueuedBatch:
        batch = QueuedBatch.of_task(message, None, buffers)
        values = [msgspec.msgpack.decode(unframed(*each)[0], type=int) for each in batch.inputs]
        self._arrived[message.task_id, message.run] = _Arrived(
            values, self._is_known(message.digest)
        )
        return batch

    def _queued_batch(self, message: RunBatch, frames: Sequence[Buffer]) -> QueuedBatch:
        arrived = _Arrived([], self._is_known(message.digest))
        for number in message.each_number:
            self._arrived[task_id_of(message.session_id, number), message.run] = arrived
        return QueuedBatch.of_batch(message, None, frames)

    def _is_known(self, digest: Digest) -> bool:
        try:
            self._functions.get(digest)
        except UnknownFunction:
            return False
        return True

    def _start(self, task: QueuedTask) -> None:
        task.data, task.buffers = unframed(task.data, task.buffers)
        work = work_in(task.data)
        now_s = self.timeline.wall_clock()
        self.started_count += 1
        self._witness.started(
            task.task_id, Run(now_s, task.run, self.session_id, self.engine_id)
        )
        self.timeline.note(self.name, "starts", f"{task.task_id} run {task.run}")
        self._current = (task, work, now_s)
        self._end_s = self.timeline.now_s + work.duration_s
        if work.actor_s:
            self._change_actor(task.task_id, is_open=True)
        if 0 < work.actor_s < math.inf:
            close = partial(self._change_actor, task.task_id, is_open=False)
            self.timeline.after(work.actor_s, close)

    def _change_actor(self, actor_id: TaskId, *, is_open: bool) -> None:
        self.actors.pop(actor_id, None)
        if is_open:
            self.actors[actor_id] = None
        if self.is_alive:
            self.control.put(ActorChanged(actor_id, is_open))
            self._io.wake()

    def _finish(self, interrupt: str = "") -> None:
        assert self._current is not None
        (task, work, started_s), self._current, self._end_s = self._current, None, None
        inputs, is_known = self._arrived.pop((task.task_id, task.run))
        now_s = self.timeline.wall_clock()
        is_first = len(self._witness.starts[task.task_id]) == 1
        error: ErrorInfo | None = None
        if interrupt:
            error = ErrorInfo("KeyboardInterrupt", interrupt)
        elif not is_known:
            error = ErrorInfo("UnknownFunction", "the engine was never told what it is")
        elif self.is_broken:
            error = ErrorInfo("OSError", BROKEN)
        else:
            error = _error_of(work, is_first=is_first)
        if error is not None:
            outputs = Outputs(is_gpu_full=True) if error is GPU_FULL else None
            result = TaskFinished(task.task_id, "error", started_s, now_s, error=error)
            result = msgspec.structs.replace(result, outputs=outputs, run=task.run)
            buffers: Sequence[Buffer] = ()
        elif _refuses(work, self.engine_id, is_first=is_first):
            error = ErrorInfo("UnmetDependency", "as the payload says")
            retry_after_s = BUSY_S if work.outcome == "busy" else 0.0
            result = TaskFinished(
                task.task_id,
                "unmet",
                started_s,
                now_s,
                error=error,
                retry_after_s=retry_after_s,
                run=task.run,
            )
            buffers = ()
        else:
            data = HEAD + result_of(work.value, inputs).to_bytes(3)
            buffers = task.buffers
            result = TaskFinished(
                task.task_id,
                "ok",
                started_s,
                now_s,
                data,
                frame_count=len(buffers),
                run=task.run,
            )
        if work.actor_s and result.status != "ok":
            self._change_actor(task.task_id, is_open=False)
        finish = Finish(now_s, task.run, self.engine_id, result.status)
        self._witness.ended(task.task_id, finish)
        self.timeline.note(self.name, "finishes", f"{task.task_id} {result.status}")
        is_lone = len(task.numbers) == 1 and not (self._queue or self._results)
        if result.status == "ok" and not (buffers or is_lone):
            self._add_to_batch(task, result, is_frame=work.value % 5 == 0)
        else:
            self._list = None
            self._results.add(task, result, buffers, self.timeline.now_s)
        if self._queue and not self._results_are_due() and not self._is_armed:
            self._is_armed = True
            self._io.wake(RESCUE_PERIOD_S)

    def _add_to_batch(self, task: QueuedTask, result: TaskFinished, *, is_frame: bool) -> None:
        """Keep a result as `BatchRunner` does: without the head of its batch, or as a frame."""
        kind = (task.session_id, task.run, is_frame)
        log = self._list
        if log is None or (log.kind, log.last_completed()) != (kind, task.start):
            log = self._list = _Log(kind, Series(task.start + 1, task.run, 0.0, HEAD))
            logged = LoggedResults(log, log.series, task.session_id, log.numbers)
            self._results.begin(logged)
        if not self._results:
            self._results.since_s = self.timeline.now_s
        log.numbers.append(task.number)
        log.finished.append(result)

    def _results_are_due(self) -> bool:
        return self.timeline.now_s - self._results.since_s >= RESULTS_PERIOD_S

    def _flush_results(self) -> None:
        self._results.put_on(self.bulk)
        self.bulk.flush()

    def _clear_if_asked(self) -> None:
        while self._clears:
            self.control.put(NamespaceCleared(self._clears.pop(0)))
            self._io.wake()

    # -- the I/O thread: reads `control`, obeys at once ------------------------------------

    def _step_io(self) -> float | None:
        for message, _ in self.control.receive():
            self._obey(message)
        self._results.settle(self.control)
        due_s = self._rescue_results()
        self.control.flush()
        tick_s = self.next_tick_s(self.control)
        return min((s for s in (due_s, tick_s) if s is not None), default=None)

    def _obey(self, message: Message) -> None:
        match message:
            case DropTasks():
                dropped = TasksDropped(*self._queue.revoke(message.task_ids, message.runs))
                self.timeline.note(self.name, "gives back", ", ".join(dropped.task_ids))
                self.control.put(dropped)
            case InterruptTask():
                self._interrupt(message)
            case ClearNamespace():
                self._clears.append(message.request_key)
                self._main.wake()
            case CloseActor():
                self._change_actor(message.actor_id, is_open=False)
            case StopEngine() | Refused():
                self.stop(message.reason)
            case _:
                pass

    def _interrupt(self, message: InterruptTask) -> None:
        if self._current is None:
            return
        task, work, _ = self._current
        is_meant = not message.task_id or (message.task_id, message.run) == (
            task.task_id,
            task.run,
        )
        if is_meant and not work.is_stubborn:
            self._finish("it was interrupted")
            self._main.wake()

    def _rescue_results(self) -> float | None:
        """Send on `control` what the main thread holds, if it has been at it for a while."""
        if not self._is_armed:
            return None
        due_s = self._results.since_s + RESCUE_PERIOD_S
        if self._results and self.timeline.now_s < due_s:
            return due_s
        self._is_armed = False
        self._results.put_on(self.control)
        return None

    def _introduce(self, _: int) -> list[Item]:
        task_ids, runs, count = self._queue.begin(self.control.controller_id)
        assert count == self.started_count
        self.timeline.note(self.name, "comes back", ", ".join(task_ids))
        returned: Item = (
            EngineReturned(task_ids, runs, self.started_count, [*self.actors]),
            (),
        )
        return [returned, *self._results.unacknowledged("bulk")]

    def stop(self, reason: str) -> None:
        """Say what is to be said, and end soon."""
        if self._is_stopping or not self.is_alive:
            return
        self._is_stopping = True
        self._current = self._end_s = None  # nobody waits for the end of what runs
        for result in self._results.unacknowledged("bulk"):
            self.control.put(*result)
        self._results.put_on(self.control)
        self.control.put(Goodbye(reason, self.started_count))
        self.control.flush()
        self.timeline.after(LINGER_S, lambda: self.die(f"it was stopped: {reason}"))

    def die(self, cause: str) -> None:
        """End now, with all that it has."""
        if self.is_alive:
            self.ended_s = self.timeline.wall_clock()
            super().die(cause)
            self._on_end(self, cause)


class _Log:
    """A fake of the crash log, with one series."""

    def __init__(self, kind: tuple[str, int, bool], series: Series) -> None:
        self.kind, self.series = kind, series
        self.numbers: list[int] = []
        self.finished: list[TaskFinished] = []

    def last_completed(self, first=0, last=0) -> int:
        return self.series.first - 1 + len(self.finished)

    def results(self, series: Series, first: int, last: int):
        each, is_frame = (
            self.finished[first - series.first : last + 1 - series.first],
            self.kind[2],
        )
        items = [one.data if is_frame else one.data.removeprefix(HEAD) for one in each]
        started_s = [one.started_s for one in each]
        completed_s = Times(array("d", [one.completed_s for one in each]).tobytes())
        return started_s, completed_s, pickles_of(items, is_frame=is_frame)


def _singles(message: Message, buffers: Sequence[Buffer]) -> list[Result]:
    """Return the results in a message as a supervisor finds them, each for itself."""
    if isinstance(message, BatchFinished):
        return [message.single(place, buffers) for place in range(len(message.data))]
    return [(message, buffers)] if isinstance(message, TaskFinished) else []


def _error_of(work: SimWork, *, is_first: bool) -> ErrorInfo | None:
    if work.outcome == "error" or (work.outcome == "flaky" and is_first):
        return ErrorInfo("ValueError", "as the payload says")
    is_full = work.outcome == "too large" or (work.outcome == "large" and is_first)
    return GPU_FULL if is_full else None


def _refuses(work: SimWork, engine_id: EngineId, *, is_first: bool) -> bool:
    if work.outcome == "busy":
        return is_first
    return work.outcome == "unmet" and engine_id % 2 == 1
