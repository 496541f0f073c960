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


class TaskState(enum.StrEnum):
    """The stage that a task has reached in the scheduler, from submission to its end."""

    WAITING = "waiting"
    READY = "ready"
    PLACED = "placed"
    ENDED = "ended"


# Plain names, because looking up an enum member is slower.
WAITING = TaskState.WAITING
READY = TaskState.READY
PLACED = TaskState.PLACED
ENDED = TaskState.ENDED

TRANSITIONS = {
    WAITING: (READY, ENDED),
    READY: (PLACED, ENDED),
    PLACED: (WAITING, READY, ENDED),
    ENDED: (),
}


class InvalidTransition(ParallelzError):
    """A bug in parallelz: a task was moved to a state that cannot follow its current one."""


class Stop(enum.Enum):
    """Whether a task was asked to end early, and why: abort, cancellation or time limit.

    An engine takes time to react, so the task keeps this mark until the engine answers. It then
    decides how the task ends, and whether it may be retried.
    """

    NO = "it may go on"
    ABORT = "aborted"  # only if it has not started
    CANCEL = "cancelled"  # even if it has started
    OVERRUN = "ran for too long"


class WhyHeld(enum.Enum):
    """Why a task is held back after a controller restart, until the engines have reported."""

    OLD = "it may have started before the restart"
    NEW = "it must not overtake those that have"
