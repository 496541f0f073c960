"""The states of a task's life.

    WAITING ─► READY ─► PLACED ─► ENDED
     │  ▲       │ ▲      │ │ │      ▲
     │  │       │ └──────┘ │ │      │   back to READY: the engine was lost, refused the task or
     │  └───────│──────────┘ └──────┤   returned it unstarted, or the task failed and is retried
     └──────────┴───────────────────┘   back to WAITING: the task is retried after a delay

A waiting task has unfinished dependencies. A ready task can go to any engine that meets its
needs, or to the one engine it was sent to. A placed task runs as soon as the tasks placed
earlier on the same engine have ended. Every task ends exactly once.
"""

from __future__ import annotations

import enum

from parallelz.errors import ParallelzError


class TaskState(enum.Enum):
    """The states of a task.

    Attributes
    ----------
    bit, successors
        This state, and the states that may follow it, as bits: a fast form of `TRANSITIONS`.
    """

    WAITING = "waiting"
    READY = "ready"
    PLACED = "placed"
    ENDED = "ended"

    def __init__(self, _: str) -> None:
        self.bit = 1 << len(type(self).__members__)
        self.successors = 0


TRANSITIONS: dict[TaskState, frozenset[TaskState]] = {
    TaskState.WAITING: frozenset({TaskState.READY, TaskState.ENDED}),
    TaskState.READY: frozenset({TaskState.PLACED, TaskState.ENDED}),
    TaskState.PLACED: frozenset({TaskState.WAITING, TaskState.READY, TaskState.ENDED}),
    TaskState.ENDED: frozenset(),
}


# Plain names, because looking up an enum member is several times slower (Python 3.11).
WAITING = TaskState.WAITING
READY = TaskState.READY
PLACED = TaskState.PLACED
ENDED = TaskState.ENDED

for _state, _successors in TRANSITIONS.items():
    _state.successors = sum(successor.bit for successor in _successors)


class InvalidTransition(ParallelzError):
    """A bug in parallelz: a task was moved to a state that cannot follow its current one."""


class Stop(enum.Enum):
    """Why a task was asked to end early."""

    NO = "it may go on"
    ABORT = "aborted"  # only if it has not started
    CANCEL = "cancelled"  # even if it has started
    OVERRUN = "ran for too long"


class Hold(enum.Enum):
    """Why a task waits until the recovery after a restart is complete."""

    OLD = "it may have started before the restart"
    NEW = "it must not overtake those that have"
