"""The contents of replies to clients: `Reply.data` is one of these, as msgpack."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

import msgspec

from parallelz.ids import EngineId, SessionId, TaskId
from parallelz.protocol.buffers import Buffer, view_of
from parallelz.protocol.messages import Reply, Usage

NO_ENGINES = "there are no engines"
"""The end of the sentence about a task that waits for the first engine."""

CANCELLED = "it was cancelled while it ran"
"""The cause of the end of such a task."""


class EngineQueue(msgspec.Struct, frozen=True):
    """The tasks of one engine in a report on the queues: counts, or ids if that is verbose.

    `queue` has the unfinished tasks that were addressed to this engine, and `tasks` those that
    load balancing has placed there. `completed` is how many it has finished.
    """

    queue: list[TaskId] | int
    completed: int
    tasks: list[TaskId] | int


class QueueStatus(msgspec.Struct, frozen=True):
    """Which tasks wait or run on each engine, and which have no engine; answers `AskQueues`."""

    engines: dict[EngineId, EngineQueue]
    unassigned: list[TaskId] | int
    actors: dict[EngineId, list[TaskId]] = {}  # of each engine that is not leaving
    ended_count: int = 0  # engines whose supervisors still run, but will not replace them
    retired_count: int = 0  # how many of these a client has shut down or drained


class StoryLine(msgspec.Struct, frozen=True):
    """One change of a task's state, for showing users what has happened to the task.

    `ago_s` seconds ago, it went from the state `start` to `finish` because of `cause`.
    """

    ago_s: float
    start: str  # states before and after, such as "ready"
    finish: str
    cause: str
    engine_id: EngineId | None


class EngineLoad(msgspec.Struct, frozen=True):
    """What one engine is doing now: its state, its running task, and how many wait for it.

    The controller's `Overview` has one for each engine. Clients use them to show the cluster's
    activity, and to find the task that has run longest.
    """

    engine_id: EngineId
    host: str
    host_id: str
    pid: int
    state: Literal["idle", "busy", "reserved", "draining", "away"]
    task: str  # label and id of the running task; "": none
    function: str  # name of the function that the task calls
    for_s: float  # how long it has been running
    placed_count: int  # tasks on the engine, including the running one
    direct_count: int  # tasks that wait for this engine only
    ended_count: int
    task_id: str = ""  # of the running task; "": none
    # A task was for this engine, or for few; it may have left variables or started dask there.
    may_be_needed: bool = False


class Queue(msgspec.Struct, frozen=True):
    """A group of waiting tasks in the cluster's overview: one client's, with the same needs.

    The needs are what an engine must offer, such as a label or memory.
    """

    needs: str  # continues "an engine that"; "" for any engine
    session_id: SessionId
    client: str  # user, host and pid, as far as known
    count: int
    why: str = ""  # why they are not running
    calls: str = ""  # the functions and labels of the first of them


class Progress(msgspec.Struct, frozen=True):
    """How many calls of one function or one map are done, failed, aborted or running.

    Each item of a chunk counts. See `protocol.states`.
    """

    function: str
    total: int
    done: int
    failed: int
    aborted: int
    running: int
    elapsed_s: float | None  # without pauses between maps; None: none has started
    left_s: float | None  # None: unknown, or none is running
    label: str = ""  # of a map
    first_id: str = ""  # of a map: the id of its first task
    is_lazy: bool = False  # `total` has only the items that an imap has read so far

    @property
    def finished(self) -> int:
        """How many tasks have ended, whether they succeeded, failed or were aborted."""
        return self.done + self.failed + self.aborted


class FailedTask(msgspec.Struct, frozen=True):
    """A recent failure, as the cluster's overview lists it: when, which task, where and why."""

    ago_s: float
    task: str
    engine_id: EngineId | None
    cause: str
    function: str = ""


class Totals(msgspec.Struct, frozen=True):
    """Sums over all tasks since the controller was started, such as their time in the queue."""

    queued_s: float  # how long tasks waited for an engine
    placed_count: int  # how many got one; a task that is tried again counts again
    ran_s: float
    ran_count: int
    received_bytes: int = 0  # from all peers, including buffers in shared memory
    unrecorded_bytes: int = 0  # now: records that the recorder has not stored yet


class HostLoad(msgspec.Struct, frozen=True):
    """How much large data one host holds, and how much it has sent and received so far."""

    host: str
    value_count: int
    held_bytes: int
    spilled_bytes: int  # the part of these that is on disk
    memory_bytes_max: int
    arriving_bytes: int  # the size of the values that it is fetching
    received_bytes: int
    sent_bytes: int
    relayed_bytes: int  # received from other hosts through the controller


class PastTransfer(msgspec.Struct, frozen=True, array_like=True):
    """The record of one large argument or result that was copied from host to host.

    The times are Unix times by the controller's clock. `is_direct` is false if the data went
    through the controller.
    """

    task_id: str  # whose result it is; "": it is an argument
    nbytes: int
    source: str  # a host
    target: str
    began_s: float
    ended_s: float
    is_direct: bool


class DataLog(msgspec.Struct, frozen=True):
    """The latest transfers of large data between hosts, and the bytes that each held when.

    The controller sends it in answer to the question "data" of `AskState`.
    """

    transfers: list[PastTransfer] = []
    held: list[tuple[float, str, int]] = []  # time, host and bytes, after each change


class Overview(msgspec.Struct, frozen=True):
    """A snapshot of the cluster's activity: its engines, queues, progress and failures.

    The controller sends it in answer to the question "overview" of `AskState`.
    """

    controller_pid: int
    engines: list[EngineLoad]
    queues: list[Queue]  # the longest ones
    ready_count: int
    waiting_count: int  # waiting for other tasks, for inputs or for a retry
    ended_counts: dict[str, int]  # by status, since the controller was started
    failures: list[FailedTask]  # the latest ones, newest first
    trouble: str  # why the history is not written; "" if it is, or if there is none
    awaited: str = ""  # what some of the waiting tasks wait for
    totals: Totals = Totals(0.0, 0, 0.0, 0)
    usage: dict[EngineId, Usage] = {}  # of engines with a supervisor; at first nothing is known
    balanced_count: int = 0  # how many more engines the ready tasks could use
    functions: list[Progress] = []  # unfinished ones first
    maps: list[Progress] = []
    hosts: list[HostLoad] = []  # not the controller's host
    # If tasks wait that idle engines cannot serve: the fewest new engines that would help.
    step_count: int = 0
    is_outgrown: bool = False  # a task cannot run at all without these
    # What to add to `ended_counts` so that each item of a chunk counts.
    chunk_counts: dict[str, int] = {}
    is_restarted: bool = False  # the counts lack what has ended under an earlier controller


class Frame(msgspec.Struct, frozen=True, array_like=True):
    """One call on the stack of an engine's thread: its file, line number and function.

    Users see these when they ask what an engine is doing.
    """

    file: str
    line: int
    function: str
    text: str = ""  # the source line; "": unknown
    is_own: bool = True  # the user's own code, not a library's


class Stack(msgspec.Struct, frozen=True, array_like=True):
    """The call stack of one thread of an engine, which shows users where a task is.

    It has the calls outermost first, without those of parallelz. They are indices into the
    `frames` of the enclosing `Stacks`, so a call that many stacks share is sent only once.
    """

    thread: str  # its name; "": the main thread, which runs the tasks
    frames: list[int]  # indices of `Stacks.frames`
    seconds: float = 0.0  # how long a profile has sampled this stack


class Stacks(msgspec.Struct, frozen=True):
    """The call stacks of an engine's threads, which show users where a task hangs or is slow.

    Threads that wait for work are left out. It is either a snapshot, or a profile that was
    sampled for `span_s` seconds. A profile has one stack for each combination of calls that it
    found.
    """

    frames: list[Frame]
    stacks: list[Stack]
    span_s: float = 0.0  # how long it was sampled
    remark: str = ""  # why the supervisor took the stack, and what is odd about the process
    printed: tuple[str, str] | None = None  # stdout and stderr of `AskStacks.output_of` so far


def content_of(reply: Reply, buffers: Sequence[Buffer]) -> bytes | memoryview:
    """Return the encoded answer that a `Reply` message carries, ready to be decoded."""
    return view_of(buffers[0]) if buffers else reply.data
