"""What simulated tasks are, and a witness of what became of them.

A payload says how long its task takes and how it is to end; an engine does as it says. The
witness sees what no process of a real cluster does: every start and every end, on all engines.
"""

from __future__ import annotations

import pickle
from array import array
from collections.abc import Sequence
from itertools import accumulate
from typing import Literal, NamedTuple

import msgspec

from parallelz.ids import EngineId, SessionId, TaskId
from parallelz.protocol.buffers import Buffer, view_of
from parallelz.protocol.messages import TaskOptions
from parallelz.protocol.slices import Pickles

Outcome = Literal["ok", "error", "flaky", "unmet", "busy", "large", "too large"]
Kind = Literal["balanced", "direct"]

HOST_CORES = 4
HOST_BYTES = 8
OUT_OF_MEMORY = "it was killed for lack of memory"
BROKEN = "Stale file handle"  # what every task raises on a broken engine
BUSY_S = 0.1  # after which an engine that refused a busy task may have it
HEAD = b"\xce\0"  # of the results in a batch; with three more bytes it is a number in msgpack


class SimWork(msgspec.Struct, array_like=True, frozen=True):
    """The payload of a simulated task."""

    value: int
    duration_s: float
    # flaky: the first run fails; unmet: every second engine refuses; busy: the first run is
    # refused for `BUSY_S`; large: the first run finds the GPU full; too large: each does
    outcome: Outcome = "ok"
    is_stubborn: bool = False  # an interrupt does not end it
    actor_s: float = 0.0  # it creates an actor that lives so long; inf: as long as its client


def work_for(number: int) -> SimWork:
    """Return the task that a map over a range has for this number."""
    outcomes: dict[int, Outcome] = {0: "error", 1: "flaky"}
    duration_s = 0.05 if number % 7 == 0 else 0.0003
    return SimWork(number, duration_s, outcomes.get(number % 23, "ok"))


def work_in(data: bytes) -> SimWork:
    """Return the task that a payload describes."""
    if data.startswith(pickle.PROTO):
        _, (number,), _ = pickle.loads(data)
        return work_for(number)
    return msgspec.msgpack.decode(data, type=SimWork)


def pickles_of(items: Sequence[bytes], *, is_frame: bool) -> Pickles:
    """Return items one after another, in the message or as its frame."""
    bounds, data = array("q", accumulate(map(len, items), initial=7)), b"".join(items)
    return Pickles(bounds.tobytes(), memoryview(data) if is_frame else data)


def unframed(data: bytes, buffers: Sequence[Buffer]) -> tuple[bytes, Sequence[Buffer]]:
    """Return the data and the other frames of a payload whose data may be its first frame."""
    return (data, buffers) if data or not buffers else (bytes(view_of(buffers[0])), buffers[1:])


def result_of(value: int, inputs: list[int]) -> int:
    """Return what a task makes of its value and of the results of others."""
    return (3 * value + 1 + sum(inputs)) % 1_000_003


class Plan(NamedTuple):
    """What a client has submitted, as it remembers it."""

    task_id: TaskId
    kind: Kind
    work: SimWork
    options: TaskOptions | None
    engine_id: EngineId  # of a direct task
    frame: bytes  # b"": it has none

    @property
    def retries(self) -> int:
        """How many runs may follow the first."""
        return 0 if self.options is None else self.options.retries

    @property
    def gpu_retries(self) -> int:
        """How many more runs may follow those that found the GPU full."""
        return 2 if self.work.outcome in ("large", "too large") else 0

    @property
    def host_retries(self) -> int:
        """How many more runs may follow those that were lost with their host."""
        return 0 if self.options is None else self.options.host_retries


class Run(NamedTuple):
    """One start of a task."""

    started_s: float  # Unix time
    run: int
    session_id: SessionId
    engine_id: EngineId


class Finish(NamedTuple):
    """One end of a run, as its engine saw it."""

    ended_s: float  # Unix time
    run: int
    engine_id: EngineId
    status: str


class Witness:
    """Every start of a task, and every end that an engine saw."""

    def __init__(self) -> None:
        self.starts: dict[TaskId, list[Run]] = {}
        self.finished: dict[TaskId, list[Finish]] = {}
        self.order: list[tuple[TaskId, Run]] = []

    def started(self, task_id: TaskId, run: Run) -> None:
        """Take in that a task has begun to run."""
        self.starts.setdefault(task_id, []).append(run)
        self.order.append((task_id, run))

    def ended(self, task_id: TaskId, finish: Finish) -> None:
        """Take in how a run ended."""
        self.finished.setdefault(task_id, []).append(finish)
