"""Replaces jobs that end while tasks wait, and ends the tasks if no engine can come."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Sequence

from parallelz.client.client import Client, unlist
from parallelz.client.wire.queries import OverviewPoller
from parallelz.cluster.scaling.queue_reports import QueueReporter
from parallelz.errors import ClusterError, ConnectionFileError
from parallelz.launch.engine_sets import EngineSets, is_special
from parallelz.launch.launcher import EngineSet, LaunchContext
from parallelz.protocol.answers import Overview
from parallelz.protocol.messages import AbandonTasks, Offer
from parallelz.scheduler.overview import ONE_ENGINE
from parallelz.system.backoff import Backoff

logger = logging.getLogger(__name__)

POLL_PERIOD_S = 1.0
GRACE_S = 3.0  # without engines, before tasks are ended: the user may be starting others
SHARED_GRACE_S = 120.0  # if another process has started some sets, and may replace their jobs


class JobReplacer:
    """Resubmits a cluster's batch jobs that end while tasks wait, in a separate thread.

    If no more engines can come, it has the waiting tasks fail with the reason, so that they do
    not hang.

    It connects to the controller only when a job has ended, or stays in the queue.
    """

    def __init__(
        self, engine_sets: EngineSets, place: LaunchContext, connect: Callable[[], Client]
    ) -> None:
        self._sets = engine_sets
        self._queue = QueueReporter(engine_sets)
        self._place = place
        self._connect = connect
        self._backoff = Backoff()
        self._paused_until_s = -math.inf
        self._finished_count = 0  # at the last submission
        self._stranded_s = math.inf  # since when tasks wait although no engine can come
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="parallelz-jobs", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop replacing jobs, and wait for the thread to end.

        If the thread is just submitting a job, it finishes that first, so that stopping the
        engines also cancels this job.
        """
        self._is_over.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._is_over.wait(POLL_PERIOD_S):
            try:
                if self._needs_controller():
                    with self._connect() as client:
                        unlist(client)  # it closes when the jobs run
                        self._attend(client)
            except ConnectionFileError:  # the cluster was stopped
                return
            except (ClusterError, OSError) as error:  # no controller for now, or a full disk
                logger.warning("! cannot replace the jobs that have ended yet: %s", error)
                self._is_over.wait(self._backoff.after(0.0))

    def _needs_controller(self) -> bool:
        return self._queue.is_due() or self._sets.has_losses

    def _attend(self, client: Client) -> None:
        poller = OverviewPoller(client.connection)
        while self._needs_controller():
            if (overview := poller.poll(POLL_PERIOD_S)) is not None:
                self._queue.report(overview, client)
                self._resubmit(overview)
                self._end_stranded_tasks(overview, client)
            if self._is_over.wait(POLL_PERIOD_S):
                return
        self._stranded_s = math.inf

    def _resubmit(self, overview: Overview) -> None:
        # Tasks with special needs may be the only ones that miss the lost engines.
        has_special_tasks = _has_special_tasks(overview)
        wanted = [
            set_id
            for set_id, engines in self._sets.replaceable().items()
            if overview.balanced_count or (has_special_tasks and is_special(engines))
        ]
        if not wanted or time.monotonic() < self._paused_until_s:
            return
        count = finished_count(overview)
        is_last_chance = not overview.engines and not self._sets.has_running
        accepted = [
            self._sets.resubmit(set_id, count, is_last_chance=is_last_chance)
            for set_id in wanted
        ]
        if all(accepted) and count != self._finished_count:
            self._backoff = Backoff()
        self._finished_count = count
        self._paused_until_s = time.monotonic() + self._backoff.after(0.0)

    def _end_stranded_tasks(self, overview: Overview, client: Client) -> None:
        lost = self._sets.lost()
        is_deserted = not overview.engines and not self._sets.may_get_engines()
        may_miss_lost = _has_special_tasks(overview) and any(map(is_special, lost.values()))
        if not overview.ready_count or not (is_deserted or may_miss_lost):
            self._stranded_s = math.inf
            return
        now_s = time.monotonic()
        self._stranded_s = min(self._stranded_s, now_s)
        if now_s < self._stranded_s + (GRACE_S if self._sets.are_all_own else SHARED_GRACE_S):
            return
        if self._sets.refresh(self._place):
            return
        if is_deserted:
            abandon_tasks(client, self._sets.why_no_engines())
            return
        self._stranded_s = math.inf  # the tasks may well be waiting for other engines
        expected = [_offer(each) for key, each in self._sets.by_id().items() if key not in lost]
        for engines in filter(is_special, lost.values()):
            abandon_tasks(client, engines.explain_end(), _offer(engines), expected)


def _has_special_tasks(overview: Overview) -> bool:
    return any(each.needs not in ("", ONE_ENGINE) for each in overview.queues)


def _offer(engines: EngineSet) -> Offer:
    return Offer(list(engines.options.labels), engines.options.offered_resources)


def finished_count(overview: Overview) -> int:
    """Return how many tasks have run to their end, with a result or an exception."""
    return sum(overview.ended_counts.get(status, 0) for status in ("ok", "error"))


def abandon_tasks(
    client: Client, cause: str, lost: Offer | None = None, expected: Sequence[Offer] = ()
) -> None:
    """Ask the controller to fail the waiting tasks that no future engine can run.

    `cause` goes into their error. `lost` has the labels and resources of the engines that will
    not come back, and `expected` has those of the engines that may still join. See
    `AbandonTasks`.
    """
    client.connection.ask(
        lambda number: AbandonTasks(number, cause, lost, [*expected]), is_read=False
    )
