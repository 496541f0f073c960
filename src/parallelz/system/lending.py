"""Lets an engine run other tasks while its own task waits for results.

A task may submit tasks and wait for them. If every engine ran such a task, none would be left
for the tasks that they wait for. So a waiting task lends its engine to them.
"""

from __future__ import annotations

from typing import Protocol


class Lender(Protocol):
    """The engine that runs in this process."""

    @property
    def engine_id(self) -> int:
        """The id that the controller gave it."""

    @property
    def has_waiting_task(self) -> bool:
        """Whether the calling thread is running a task of this engine."""

    def run_meanwhile(self, timeout_s: float) -> bool:
        """Run a task if one arrives in time; return whether one has run."""

    def stop(self, reason: str) -> None:
        """Exit after the running task; the supervisor then starts a replacement."""


lenders: list[Lender] = []
"""Contains the engine if this process is one, and is empty otherwise."""
