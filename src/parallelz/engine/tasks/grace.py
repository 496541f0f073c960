"""Gives the running task time for a checkpoint when its engine gets SIGTERM.

Whoever sent the signal decides how long: the batch system or the supervisor kills the engine.
A task that can make no use of the time, without a handler or a program, gets none.
"""

from __future__ import annotations

import signal
import time

from parallelz.engine.tasks.runner import Runner
from parallelz.system.processes import descendants


class Grace:
    """The time between SIGTERM and the engine's exit. Only for the I/O thread.

    Parameters
    ----------
    own_handler
        The engine's handler of SIGTERM.
    limit_s
        The longest time, for an engine that nobody would kill.
    """

    def __init__(self, runner: Runner, own_handler: object, limit_s: float) -> None:
        self._runner = runner
        self._end_s = time.monotonic() + limit_s
        self._programs: list[descendants.Process] | None = None  # None: the task is in charge
        if runner.running is not None and signal.getsignal(signal.SIGTERM) == own_handler:
            self._programs = runner.monitor.abandon()

    @property
    def is_needed(self) -> bool:
        """Whether the task's handler or its programs may still be writing."""
        if time.monotonic() >= self._end_s:
            return False
        if self._programs is None:
            return self._runner.running is not None
        return bool(descendants.send(self._programs, 0))
