"""Pauses the workers of a pool or a map while its program is stopped, as by Ctrl-Z.

They are in another session, so that Ctrl-C spares them, and so the terminal cannot stop them.
The supervisor or standby polls, or the program would need a signal handler of ours.
"""

from __future__ import annotations

import math
from collections.abc import Collection

from parallelz.settings import PARENT_CHECK_PERIOD_S
from parallelz.system.processes import job_control
from parallelz.system.processes.descendants import Process


class Pauser:
    """Stops and continues a pool's engines together with the user's program, as at Ctrl-Z.

    If `program_pid` is None, engines are never paused.
    """

    def __init__(self, program_pid: int | None) -> None:
        self._program_pid = program_pid
        self._stopped: dict[int, Process] = {}
        self._announced_until_s = -math.inf

    def follow(self, engine_pids: Collection[int], now_s: float) -> float | None:
        """Pause the engines if the user's program is stopped, and resume them otherwise.

        Return the length of pause to tell the controller, or None if no message is due.
        """
        if self._program_pid is None or not job_control.is_stopped(self._program_pid):
            self.resume()
            return None
        since_s = self._announced_until_s
        if not self._stopped:
            since_s = max(since_s, now_s)
        elif since_s > now_s + 2 * PARENT_CHECK_PERIOD_S:
            return None
        # Each time, because an engine or a program may have been starting at the last look.
        self._stopped |= {each.pid: each for each in job_control.stop_families(engine_pids)}
        # Beyond the next look, so that no time limit expires between two messages.
        self._announced_until_s = now_s + 3 * PARENT_CHECK_PERIOD_S
        return self._announced_until_s - since_s

    def resume(self) -> None:
        """Continue the engines, and their subprocesses, that were paused with the program.

        This is also needed before a shutdown, because a stopped engine cannot handle SIGTERM.
        """
        job_control.resume(self._stopped.values())
        self._stopped.clear()
