"""Lets an engine run other tasks while its own task waits for results.

A task may submit tasks and wait for them. If every engine ran such a task, none would be left
for the tasks that they wait for. So a waiting task lends its engine to them.

The method of an actor must not wait at all: another method could run in the middle of it, or
two actors could wait for each other.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol


class Lender(Protocol):
    """What code inside a task can ask of the engine or worker that runs it."""

    @property
    def engine_id(self) -> int:
        """The id that the controller has given this engine."""

    @property
    def has_waiting_task(self) -> bool:
        """Whether the calling thread is running a task that can lend this engine."""

    @property
    def running_id(self) -> str:
        """The id of the running task, or "" if there is none; any thread may read it."""

    def after_each_task(self, function: Callable[[], object]) -> None:
        """Call a function at the end of each task from now on. Its error fails the task."""

    def run_meanwhile(self, timeout_s: float) -> bool:
        """Run one other task while the current one waits; return whether there was one.

        Wait up to `timeout_s` for a task to arrive.
        """

    def stop(self, reason: str) -> None:
        """Exit after the running task; the supervisor then starts a replacement.

        `reason` is reported to the controller. The workers of a map without a pool ignore the
        request.
        """


lenders: list[Lender] = []
"""Contains the engine if this process is one, and is empty otherwise."""

local_workers: list[Lender] = []
"""Contains the engine if a map, a `using` block or a pool has started it on the program's
computer, and has given it no GPU of its own."""

pool_workers: list[Lender] = []
"""Contains the engine if a pool has started it, and is empty otherwise."""

running_methods: list[str] = []
"""Contains the id of an actor while this process runs its code, and is empty otherwise."""


def is_on_engine() -> bool:
    """Return whether this process runs tasks, as an engine or as a map's forked worker."""
    return bool(lenders)


def refuse_in_method(what: str) -> None:
    """Raise RuntimeError if an actor's method is running, because it could deadlock.

    `what` completes the message "... cannot ...".
    """
    if running_methods:
        raise RuntimeError(
            f"the code of an actor or a stream cannot {what}, because actors could then"
            " deadlock. Do that in your program or in a task, and pass the result to the method"
        )
