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
    """The engine that runs in this process."""

    @property
    def engine_id(self) -> int:
        """The id that the controller gave it."""

    @property
    def has_waiting_task(self) -> bool:
        """Whether the calling thread is running a task of this engine."""

    @property
    def running_id(self) -> str:
        """The id of the task that it is running, for any thread; "" if there is none."""

    def after_each_task(self, function: Callable[[], object]) -> None:
        """Call a function at the end of each task from now on. Its error fails the task."""

    def run_meanwhile(self, timeout_s: float) -> bool:
        """Run a task if one arrives in time; return whether one has run."""

    def stop(self, reason: str) -> None:
        """Exit after the running task; the supervisor then starts a replacement."""


lenders: list[Lender] = []
"""Contains the engine if this process is one, and is empty otherwise."""

running_methods: list[str] = []
"""Contains the id of an actor while this process runs its code, and is empty otherwise."""


def is_on_engine() -> bool:
    """Return whether this process is an engine, so that its callers are tasks."""
    return bool(lenders)


def refuse_in_method(what: str) -> None:
    """Raise RuntimeError if the code of an actor is running, which must not do this."""
    if running_methods:
        raise RuntimeError(
            f"the code of an actor or a stream cannot {what}, because actors could then"
            " deadlock. Do that in your program or in a task, and pass the result to the method"
        )
