"""Waits for the unfinished tasks of this process, and their records, before a cluster ends."""

from __future__ import annotations

import contextlib
import math
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from operator import not_

import msgspec

from parallelz.client.wire.connection import Connection
from parallelz.client.wire.queries import OverviewPoller, ask_state
from parallelz.errors import ClientClosed, ClusterError
from parallelz.protocol.messages import AskHistory
from parallelz.safe_strings import counted
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import ClusterWarning, DataLossWarning

CLUSTER_STOPPED = "the cluster of this client was stopped"
NOTICE_S = 2.0
HISTORY_NOTICE_S, HISTORY_TIMEOUT_S = 10.0, 60.0
STEP_S = 0.5  # how often to check whether any engine is left


class LastTasks(msgspec.Struct):
    """Waits until the tasks of some clients have ended, or can no longer run.

    A `Cluster` does this at the end of its ``with`` block, because stopping at once would lose
    the unfinished tasks.

    Parameters
    ----------
    may_get_engines
        Returns whether engines may still join the cluster, given how many are present.
    """

    connections: Sequence[Connection]
    may_get_engines: Callable[[int], bool]
    notice_s: float = msgspec.field(default_factory=lambda: time.monotonic() + NOTICE_S)

    def wait(self) -> None:
        """Block until the clients' tasks have ended or cannot run, before the cluster stops."""
        while not self._have_ended():
            self._notify()

    async def wait_async(self) -> None:
        """Wait for the clients' unfinished tasks as `wait` does, but without blocking asyncio.

        The wait can be cancelled.
        """
        import asyncio  # slow; a caller that awaits has imported it already

        while not await asyncio.to_thread(self._have_ended):
            self._notify()

    def _have_ended(self) -> bool:
        """Return whether all tasks have ended or cannot run, so that the cluster may stop.

        This waits for them only briefly, `STEP_S` for each client, so that the caller's loop
        can warn the user or be cancelled in between.
        """
        for connection in self.connections:
            # An error means that the controller has ended, and the tasks with it.
            with contextlib.suppress(ClientClosed, ClusterError):
                if connection.wait(partial(not_, connection.ledger.awaited), STEP_S):
                    continue
                if self._may_run(connection):
                    return False
        return True

    def _may_run(self, connection: Connection) -> bool:
        """Return False only if it is certain that no unfinished task of a client can run.

        That is so if no more engines will join, and none of the present ones can take the
        tasks. Waiting for them before the cluster stops would then never end. The controller's
        explanation is stored in `connection.why_stuck`, for a warning.
        """
        engines = connection.ledger.engines  # which is replaced when one joins or leaves
        connection.why_stuck = ask_state(connection, str, "stuck")
        may_get_engines = self.may_get_engines(len(engines))
        if connection.ledger.engines is not engines:  # both answers may be out of date
            connection.why_stuck = ""
            return True
        return may_get_engines or bool(engines and not connection.why_stuck)

    def _notify(self) -> None:
        if time.monotonic() >= self.notice_s:
            self.notice_s = math.inf
            tasks = counted(unfinished_count(self.connections), "unfinished task")
            warn_user(
                f"the cluster waits for {tasks} before it stops; press Ctrl-C to stop it now"
                + _cause(self.connections),
                ClusterWarning,
            )


def unfinished_count(connections: Sequence[Connection]) -> int:
    """Return how many tasks of open clients have not ended, as far as the clients know."""
    return sum(len(each.ledger.awaited) for each in connections if not each.is_closed)


def warn_of_unfinished(connections: Sequence[Connection]) -> None:
    """Warn the user if a cluster is about to stop while its clients have unfinished tasks."""
    if count := unfinished_count(connections):
        how = "; to let tasks finish, call wait() of the client first"
        warn_user(
            f"the cluster stops before {counted(count, 'task')} of this program finished"
            + (_cause(connections) or how),
            DataLossWarning,
        )


def wait_for_copies(connections: Sequence[Connection]) -> None:
    """Wait until results that are still on the engines' hosts have been copied here.

    Do nothing if the program is exiting, because it can no longer use them.
    """
    if threading.main_thread().is_alive():
        for connection in connections:
            if not connection.is_closed:
                connection.held.finish()


def wait_for_history(connections: Sequence[Connection]) -> None:
    """Wait until all finished tasks are written to the history; warn if that takes too long.

    A controller that is being stopped waits for its recorder only briefly, which is not enough
    on a busy host or a slow file system.
    """
    connection = next((each for each in connections if not each.is_closed), None)
    if connection is None:
        return
    with contextlib.suppress(ClientClosed, ClusterError):  # the controller has ended
        overview = OverviewPoller(connection).poll(NOTICE_S)
        if overview is None or overview.trouble:
            return
        if not (overview.totals.unrecorded_bytes or overview.totals.ran_count):
            return
        # The recorder answers after it has turned all earlier records into rows.
        is_stored = connection.ask(
            lambda number: AskHistory(number, "prepare_stop", b"")
        ).is_answered
        if connection.wait(is_stored, HISTORY_NOTICE_S):
            return
        warn_user(
            "the cluster writes its history before it stops; press Ctrl-C to stop it now",
            ClusterWarning,
        )
        if not connection.wait(is_stored, HISTORY_TIMEOUT_S):
            warn_user(
                f"the history may lack the latest tasks, because writing it took more than"
                f" {HISTORY_TIMEOUT_S:g} s; check the load of the computer, the disk"
                " or the database",
                DataLossWarning,
            )


def _cause(connections: Sequence[Connection]) -> str:
    """Return a sentence on why no engine can run the clients' unfinished tasks, or "".

    It begins with a full stop, because it is appended to the warnings that the user gets when a
    cluster stops with such tasks.
    """
    cause = next((each.why_stuck for each in connections if each.why_stuck), "")
    return f". None of its engines can run what is left: {cause}" if cause else ""
