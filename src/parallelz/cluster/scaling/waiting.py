"""Waits until a client sees engines join or leave, and gives up if a launcher has failed."""

from __future__ import annotations

import contextlib
import time
import weakref
from typing import TYPE_CHECKING

from parallelz.errors import ClusterError
from parallelz.launch.engine_sets import EngineSets
from parallelz.launch.launcher import LaunchedController
from parallelz.protocol.messages import EngineInfo
from parallelz.system.processes.pids import process_started
from parallelz.transport.sockets import host_id

if TYPE_CHECKING:
    from parallelz.client.client import Client
    from parallelz.client.wire.connection import Connection

_DEATH_CHECK_PERIOD_S = 0.1  # how often launchers are checked while engines join
_WITHOUT_WAITING = (
    "A job with a smaller n or a shorter walltime often starts sooner. If you use a Cluster,"
    " cluster.start_cluster_sync().connect_client_sync() does not wait for its engines"
)
WAIT_LONGER = "\nTo wait longer, raise engine_timeout (for a map or Pool, in cluster_options)"
"""The end of the TimeoutError, which does not apply if its caller keeps waiting."""


def wait_for_engines(
    client: Client,
    n: int,
    sets: EngineSets,
    controller: LaunchedController | None,
    timeout_s: float,
    *,
    counts_queue: bool,
) -> None:
    """Wait until `n` engines have joined; raise ClusterError if a launcher fails first.

    Raise TimeoutError after `timeout_s`. If `counts_queue` is False, time that jobs spend in
    the queue of a batch system does not count.
    """
    # The controller of another process may be replaced, which cannot be known here.
    own = [] if controller is None or controller.is_attached else [controller]
    replaced = sets.ended_of_others()  # as by `ipclusterz engines` after MPI_Abort
    since_s = time.monotonic()
    deadline_s = since_s + timeout_s
    while True:
        if not counts_queue and any(each.is_queued for each in sets.by_id().values()):
            deadline_s = time.monotonic() + timeout_s
        remaining_s = deadline_s - time.monotonic()
        try:
            pause_s = max(min(_DEATH_CHECK_PERIOD_S, remaining_s), 0.0)
            client.wait_for_engines(n, timeout=pause_s, interactive=False)
            return
        except TimeoutError:
            if remaining_s <= _DEATH_CHECK_PERIOD_S:
                why = sets.why_waiting() or sets.why_silent()
                raise TimeoutError(
                    f"{n} engines not ready in {timeout_s:g} seconds, {len(client)} are"
                    f"{why and f': {why}'}{WAIT_LONGER}"
                ) from None
        for launched in (*sets.by_id().values(), *own):
            if launched.state == "after" and launched not in replaced:
                raise ClusterError(launched.explain_end())
            launched.mention_queue(time.monotonic() - since_s, _WITHOUT_WAITING)
        sets.check_shortfall()


def wait_for_changes(
    client: Client | None, timeout_s: float, new_id: int | None = None
) -> None:
    """Wait until a client knows that stopped engines have left, and that `new_id` has joined.

    The user's next call then does not address an engine that is gone.
    """
    if client is not None and not client.connection.is_closed:
        ledger, wait = client.connection.ledger, client.connection.wait
        # `engines` is a new dict after each change.
        wait(lambda: new_id in (None, *ledger.engines), timeout_s)
        wait(lambda: not any(map(has_ended, ledger.engines.values())), timeout_s)


def report_loss(controller: LaunchedController, of_client: weakref.ref[Connection]) -> None:
    """Tell a client that a controller in a batch job or pod has failed, so it stops waiting.

    A controller with a process on this host is skipped, because its launcher answers in its
    place.
    """
    connection = of_client()
    if connection is not None and controller.pid == 0 and controller.has_failed:
        connection.pump.abandon(f"the controller has ended: {controller.explain_end()}")


def has_ended(engine: EngineInfo) -> bool:
    """Return whether an engine ran on this host, and its process has exited."""
    with contextlib.suppress(OSError):  # no more files can be opened
        return engine.peer.host_id == host_id() and not process_started(engine.peer.pid)
    return False
