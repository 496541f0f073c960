"""Ends a client's wait for a controller that no process is left to restart."""

from __future__ import annotations

import math
from collections.abc import Callable
from pathlib import Path

from parallelz.transport.controller_pids import have_ended

CHECK_PERIOD_S = 10.0  # by then, a standby has replaced both a watcher and its controller
NO_RESTART = (
    "the controller has ended: it was killed or has crashed, and the process that would restart"
    " it is gone, too. To clean up, {how_to_stop}. Then start the cluster again"
)


class ControllerWatch:
    """Checks, while a client has lost its controller, whether that can still be restarted.

    A client normally waits for the controller to return. If the process that would restart it
    is gone, too, that wait would never end.

    Parameters
    ----------
    runtime_dir
        The cluster's directory on this host. None: the controller runs on another one, and
        nothing can be checked.
    give_up
        Ends the client's wait. It is called with the reason, for the user.
    how_to_stop
        Returns the advice on how to stop this cluster.
    """

    def __init__(
        self,
        runtime_dir: Path | None,
        give_up: Callable[[str], None],
        how_to_stop: Callable[[], str],
    ) -> None:
        self._runtime_dir = runtime_dir
        self._give_up = give_up
        self._how_to_stop = how_to_stop
        self._due_s = math.inf

    def tick(self, now_s: float, *, is_awaited: bool) -> float:
        """During an outage, give up if no process is left to restart the controller.

        `is_awaited` says whether the client is waiting for the controller to return. Return
        when to call this again.
        """
        if not is_awaited or self._runtime_dir is None:
            self._due_s = math.inf
        elif self._due_s == math.inf:
            self._due_s = now_s + CHECK_PERIOD_S
        elif now_s >= self._due_s:
            self._due_s = now_s + CHECK_PERIOD_S
            if have_ended(self._runtime_dir):
                self._give_up(NO_RESTART.format(how_to_stop=self._how_to_stop()))
        return self._due_s
