"""Events that the controller itself reports to the core, and the actions that the core orders.

Messages of peers are events, too, and messages for all clients are actions. Actions must be
performed in order.
"""

from __future__ import annotations

import math

import msgspec

from parallelz.ids import EngineId, SessionId, TaskId, task_id_of
from parallelz.protocol.messages import (
    AbortTasks,
    ActorChanged,
    BatchFinished,
    CancelTasks,
    DrainEngines,
    EngineDied,
    EngineInfo,
    EngineJoined,
    EngineLeft,
    EngineReturned,
    EnginesMeasured,
    ErrorInfo,
    FinishStatus,
    Offer,
    RunMeanwhile,
    Status,
    SubmitDirect,
    SubmitMap,
    SubmitTask,
    TaskFinished,
    TasksDropped,
)


class Item(msgspec.Struct, frozen=True, gc=False):
    """The immutable base class of the scheduler's inputs (events) and outputs (actions)."""


class EngineArrived(Item, frozen=True):
    """An event for the scheduler: an engine has connected, and can be given tasks.

    `site` names the host's store of large values that the engine can read in place, if any.
    `left_s` is the time until its batch job ends. `actors` are those that a returning engine
    has.
    """

    engine: EngineInfo
    site: str = ""  # see `Engine.site`
    left_s: float = math.inf  # until its job ends, if another job would replace that
    actors: tuple[TaskId, ...] = ()  # of an engine that returns


class EngineReachability(Item, frozen=True):
    """The connections to an engine broke or are back. The engine may continue its tasks."""

    session_id: SessionId
    is_reachable: bool
    trouble: str = ""  # what to tell clients whose tasks wait for this engine


class EnginePaused(Item, frozen=True):
    """An engine is paused on purpose for `span_s` seconds, which its task's limit excludes."""

    session_id: SessionId
    span_s: float


class EnginesDismissed(Item, frozen=True):
    """These engines were told to end and must not be relied on any more."""

    engine_ids: list[EngineId]
    cause: str
    takes_direct: bool = False  # they still run direct tasks for a moment


class EnginesMissed(Item, frozen=True):
    """Some tasks have no engine that could run them; this event says whether any will come."""

    outlook: str  # a clause, such as "others are being started"
    is_final: bool = False  # no process will start any
    lost: Offer | None = None  # if only such engines will not come; see `AbandonTasks`
    expected: tuple[Offer, ...] = ()
    is_settled: bool = False  # no supervisor is starting an engine


class RecoveryBegan(Item, frozen=True):
    """This controller replaces a dead one. Its earlier tasks follow, as submissions."""

    engines: list[EngineInfo]  # those that the dead controller had


class RecoveryLoaded(Item, frozen=True):
    """An event after a controller restart: the history's unfinished tasks are all resubmitted.

    The scheduler holds tasks back at least until then.
    """


class RecoveryMayEnd(Item, frozen=True):
    """An event after a controller restart: the scheduler need not wait for clients any longer.

    All earlier clients have returned, or their time is over. The tasks that were held back are
    released as soon as all engines are accounted for, too.
    """


class ClientReturns(Item, frozen=True):
    """A client has returned and repeats messages that may have arrived before."""

    session_id: SessionId
    awaited: list[tuple[int, int]]  # ranges of task numbers without an answer: first and last


class ClientReturned(Item, frozen=True):
    """A reconnected client has repeated its earlier messages; all further ones are new."""

    session_id: SessionId


class EndsKnown(Item, frozen=True):
    """The history says that these tasks of a client have ended. They must not run again."""

    session_id: SessionId
    numbers: list[int]


class ResultKept(Item, frozen=True):
    """A result has arrived before its task, which the client may submit again.

    `TaskFinished` delivers it, from the same engine, as soon as the task has arrived.
    """

    task_id: TaskId
    run: int
    status: FinishStatus


class ClientForgotten(Item, frozen=True):
    """A client will not return, so nothing must be kept for it."""

    session_id: SessionId


class PastEnd(Item, frozen=True):
    """How a task ended that the core had forgotten."""

    ok: bool
    how: str  # such as "failed"
    engine_session: SessionId  # "": it never ran


class EndsFound(Item, frozen=True):
    """The history's answer to the question how some tasks have ended (`LookUpTasks`).

    The history does not know the tasks that are missing in `ends`.
    """

    task_ids: list[TaskId]
    ends: dict[TaskId, PastEnd]
    trouble: str = ""  # why the history could not be asked


class ValueProvided(Item, frozen=True):
    """Says whether the result of a task, which `AskValues` has requested, is now available."""

    task_id: TaskId
    is_held: bool
    loss: str = ""  # what has happened to a value that was held on a host


class InputsAwaited(Item, frozen=True):
    """A placed task cannot start, because its input data is still on the way.

    Its time limit is postponed by `next_s` seconds. If it waits longer, this event is repeated.
    """

    task_id: TaskId
    next_s: float


class InputLost(Item, frozen=True):
    """A placed task was not sent to its engine, because one of its inputs is lost."""

    task_id: TaskId
    run: int


class Tick(Item, frozen=True):
    """An event that wakes the scheduler at the time that it asked for, to check its timers."""


RecoveryEvent = (
    EngineReturned
    | RecoveryBegan
    | RecoveryLoaded
    | RecoveryMayEnd
    | ClientReturns
    | ClientReturned
    | EndsKnown
    | ResultKept
)
Event = (
    SubmitTask
    | SubmitMap
    | SubmitDirect
    | TaskFinished
    | BatchFinished
    | TasksDropped
    | AbortTasks
    | CancelTasks
    | DrainEngines
    | RunMeanwhile
    | ActorChanged
    | EndsFound
    | ValueProvided
    | InputsAwaited
    | InputLost
    | EngineArrived
    | EngineReachability
    | EnginePaused
    | EngineDied
    | EnginesDismissed
    | EnginesMissed
    | EnginesMeasured
    | RecoveryEvent
    | ClientForgotten
    | Tick
)


class BatchAction(Item, frozen=True):
    """Base of the actions that concern consecutive tasks of a client."""

    session_id: SessionId
    number: int  # of the first task
    count: int
    origin: int  # the number under which their arguments are stored

    def task_ids(self) -> list[TaskId]:
        """Return the ids of the tasks."""
        end = self.number + self.count
        return [task_id_of(self.session_id, number) for number in range(self.number, end)]


class PlaceBatch(BatchAction, frozen=True):
    """Send the tasks to the engine."""

    engine_id: EngineId
    run: int  # number of this placement


class EndBatch(BatchAction, frozen=True):
    """An action for the controller: tell the client that tasks have ended, and forget them.

    If `by_result` is true, the client gets the results that have just arrived from the engine.
    Otherwise it gets `error`, if there is one. `run_count` is the number of attempts.
    """

    status: Status
    engine_id: EngineId  # -1: it never ran
    run_count: int
    by_result: bool
    error: ErrorInfo | None = None
    ran_s: float | None = None  # how long it had been running when its engine was lost
    first_error: str = ""  # see `Batch`


class RecallTasks(Item, frozen=True):
    """Ask the engine to return these tasks if it has not started them."""

    engine_id: EngineId
    task_ids: list[TaskId]
    runs: list[int]  # the run that is meant, for each task


class StopTask(Item, frozen=True):
    """Interrupt a task if the engine is running the attempt with the number `run`."""

    engine_id: EngineId
    task_id: TaskId
    run: int
    grace_s: float = 0.0  # see `InterruptTask`


class KillEngine(Item, frozen=True):
    """Kill the engine's process and have another engine started in its place."""

    engine_id: EngineId
    reason: str


class ReleaseEngine(Item, frozen=True):
    """Tell the engine to end: it was drained and has nothing left to do."""

    engine_id: EngineId


class MeasureHost(Item, frozen=True):
    """Ask the supervisors of these engines to measure the memory use on their host."""

    engine_ids: list[EngineId]


class LookUpTasks(Item, frozen=True):
    """Look up in the history how these tasks ended."""

    task_ids: list[TaskId]


class AskValues(Item, frozen=True):
    """Get the results of these tasks from the client that has them, or from the history."""

    session_id: SessionId
    task_ids: list[TaskId]


class Warn(Item, frozen=True):
    """Show the user of one client a warning."""

    session_id: SessionId
    text: str


Action = (
    PlaceBatch
    | EndBatch
    | RecallTasks
    | StopTask
    | KillEngine
    | ReleaseEngine
    | MeasureHost
    | LookUpTasks
    | AskValues
    | EngineJoined
    | EngineLeft
    | Warn
)
