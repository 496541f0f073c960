"""Starts engines while tasks wait, and ends them when they are idle."""

from __future__ import annotations

import contextlib
import logging
import math
import threading
import time
from collections.abc import Callable

from parallelz import settings
from parallelz.client.client import Client
from parallelz.client.wire.queries import OverviewPoller
from parallelz.cluster.scaling.job_replacement import abandon_tasks, finished_count
from parallelz.cluster.scaling.queue_reports import QueueReporter
from parallelz.errors import ClusterError, ConnectionFileError
from parallelz.launch.engine_sets import EngineSets
from parallelz.launch.launcher import EngineSet
from parallelz.launch.retry_limit import Attempts
from parallelz.protocol.answers import Overview
from parallelz.protocol.messages import DrainEngines
from parallelz.safe_strings import counted
from parallelz.scheduler.demand import Change, Demand
from parallelz.system.backoff import Backoff

logger = logging.getLogger(__name__)

POLL_PERIOD_S = 1.0
FAILED_SETS_MAX = 3  # in a row, of launchers without the option resubmit_limit


def check_jobs(sample: EngineSet) -> None:
    """Raise ClusterError if it is already clear that jobs like these cannot be submitted.

    `sample` is an unstarted set of engines with the cluster's options. A cluster that starts
    without engines checks it early, because the user may be gone when the first job is
    submitted.
    """
    from parallelz.launch.batch.engines import JobEngines  # slow, and rarely needed

    if isinstance(sample, JobEngines):
        sample.check_start()


class Autoscaler:
    """Starts engines while tasks wait, and ends idle ones, in a separate thread.

    If engines cannot be started, it logs why, and tries again after longer and longer pauses.
    If too many jobs in a row are wasted, it submits no more for the tasks that wait.

    Parameters
    ----------
    sample
        A set like those that `start_engines` starts.
    connect
        Returns a new client.
    start_engines
        Starts this many engines; returns the id of their set.
    """

    def __init__(
        self,
        demand: Demand,
        engine_sets: EngineSets,
        sample: EngineSet,
        connect: Callable[[], Client],
        start_engines: Callable[[int], str],
    ) -> None:
        self._demand = demand
        self._engine_sets = engine_sets
        self._queue = QueueReporter(engine_sets)
        self._connect = connect
        self._start_engines = start_engines
        # For each set that was started here, how many tasks had finished by then.
        # Without a first set, any that exist are those of a predecessor.
        inherited = {} if demand.count_min else engine_sets.by_id()
        self._started = dict.fromkeys(inherited, 0)
        # The expected number of engines once the latest have joined, and their deadline.
        self._expected_count = demand.count_min or sum(each.n for each in inherited.values())
        self._is_unheard = bool(inherited)  # no engine was seen since the latest start
        self._trouble = ""  # why that is so, or why the start has failed
        self._had_engines = False  # at the last poll
        self._expected_by_s = time.monotonic() + settings.START_TIMEOUT_S
        self._backoff = Backoff()
        self._paused_until_s = -math.inf
        self._attempts = Attempts()
        self._why_given_up = ""
        self._sample = sample
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="parallelz-scaling", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop scaling, and wait for the thread to end.

        If the thread is just starting engines, it finishes that first, so the caller can then
        find and stop them.
        """
        self._is_over.set()
        self._thread.join()

    def _run(self) -> None:
        try:
            with self._connected() as client:
                poller = OverviewPoller(client.connection)
                while not self._is_over.wait(POLL_PERIOD_S):
                    overview = poller.poll(POLL_PERIOD_S)
                    if overview is None:
                        continue
                    now_s = time.monotonic()
                    self._await_engines(overview, now_s)
                    self._queue.report(overview, client, self._trouble)
                    self._forget_ended(overview)
                    self._end_stranded_tasks(overview, client)
                    is_growing = self._is_growing(len(overview.engines), now_s)
                    change = self._demand.look(overview, now_s, is_growing=is_growing)
                    self._follow(change, client, overview, now_s)
        except ClusterError as error:
            if not self._is_over.is_set():
                logger.info("= the number of engines stays as it is: %s", error)

    def _connected(self) -> Client:
        """Connect a client for the scaling thread, retrying until the controller answers.

        On a busy host, that may take several attempts, and giving up would leave the cluster
        without scaling. Raise the error only if the cluster or the scaling was stopped.
        """
        while True:
            try:
                return self._connect()
            except ConnectionFileError:  # the cluster was stopped
                raise
            except ClusterError as error:
                logger.warning("! no engines are added yet: %s", error)
                if self._is_over.wait(POLL_PERIOD_S):
                    raise

    def _await_engines(self, overview: Overview, now_s: float) -> None:
        """Log why no engine has joined, once the engines have had enough time to start.

        Time that their jobs spend in the queue of a batch system does not count.
        """
        sets = self._engine_sets
        if any(each.is_queued or each.is_pending for each in sets.by_id().values()):
            self._expected_by_s = now_s + settings.START_TIMEOUT_S
        if self._had_engines and not overview.engines:
            self._expect_end()
        self._had_engines = bool(overview.engines)
        if overview.engines:
            self._is_unheard, self._trouble = False, ""
        elif self._is_unheard and now_s >= self._expected_by_s and not self._trouble:
            shortfalls = "".join(each.shortfall() for each in sets.by_id().values())
            self._trouble = shortfalls or sets.why_waiting() or sets.why_silent()
            if self._trouble:
                logger.warning("! no engine has joined yet: %s", self._trouble)

    def _expect_end(self) -> None:
        """Have the batch jobs polled soon, after the cluster has lost its last engine.

        A job ends with its last engine. Polls are otherwise up to a minute apart, which would
        delay its replacement.
        """
        from parallelz.launch.batch.engines import JobEngines

        if isinstance(self._sample, JobEngines):
            self._sample.queue.hurry()

    def _is_growing(self, count: int, now_s: float) -> bool:
        """Return whether engines that were started earlier may still join the cluster.

        `count` is the number of engines that the cluster has now.
        """
        if self._engine_sets.replaceable() and not self._engine_sets.has_running:
            return False  # the first jobs have ended
        if self._is_unheard and self._engine_sets.has_running:
            return True  # more jobs would only use up the allocation in the same way
        return count < self._expected_count and (
            now_s < self._expected_by_s or bool(self._engine_sets.why_waiting())
        )

    def _follow(self, change: Change, client: Client, overview: Overview, now_s: float) -> None:
        count = len(overview.engines)
        if change.idle:
            logger.info("= ends %s that had no tasks", counted(len(change.idle), "engine"))
            # Not `Client.drain`, which fails if one of them has just ended, and may wait for an
            # unreachable controller.
            client.connection.ask(
                lambda number: DrainEngines(number, [*change.idle]), is_read=False
            )
            self._expected_count = 0
        if not change.start_count or self._why_given_up or now_s < self._paused_until_s:
            return
        logger.info("= starts %s for waiting tasks", counted(change.start_count, "engine"))
        try:
            self._started[self._start_engines(change.start_count)] = finished_count(overview)
        except (ClusterError, OSError) as error:  # such as a full disk
            self._paused_until_s = now_s + self._backoff.after(now_s - self._paused_until_s)
            logger.warning("! cannot start more engines for the tasks that wait: %s", error)
            self._trouble = str(error)
            if not count and not self._engine_sets.has_running:
                self._count_refusal(error)
            return
        self._is_unheard, self._trouble = not count, ""
        self._expected_count = count + change.start_count
        self._expected_by_s = now_s + settings.START_TIMEOUT_S

    def _forget_ended(self, overview: Overview) -> None:
        """Stop and forget the sets whose engines have all ended, so they do not pile up."""
        sets = self._engine_sets.by_id()
        for set_id in list(self._started):
            if set_id not in sets or sets[set_id].state == "after":
                since = self._started.pop(set_id)
                if set_id in sets:
                    self._count_attempt(sets[set_id], overview, since)
                with contextlib.suppress(ClusterError):  # the user has just stopped it
                    self._engine_sets.stop(set_id)

    def _count_attempt(self, ended: EngineSet, overview: Overview, since: int) -> None:
        from parallelz.launch.batch.engines import JobEngines

        if not isinstance(ended, JobEngines):
            if not overview.engines:
                self._expected_count = 0
                if ended.poll() and finished_count(overview) == since:
                    self._count_failure(ended.explain_end())
                else:
                    self._attempts = Attempts()
            return
        self._expected_count = 0
        self._attempts.note_end(
            finished_count(overview), has_failed=ended.has_failed_early, since=since
        )
        why = self._attempts.why_exhausted(ended.resubmit_limit)
        self._why_given_up = why and f"{why}. The last one: {ended.explain_end()}"
        if why and overview.balanced_count:
            logger.warning("! no more jobs are submitted, because %s", self._why_given_up)

    def _count_refusal(self, refusal: Exception) -> None:
        """Count a failed attempt to start engines, towards the limit of wasted attempts."""
        from parallelz.launch.batch.engines import JobEngines

        if not isinstance(self._sample, JobEngines):
            self._count_failure(str(refusal))
        elif self._sample.is_system_up():
            self._attempts.note_refusal()
            why = self._attempts.why_exhausted(self._sample.resubmit_limit)
            self._why_given_up = why and f"{why}. The last one was refused: {refusal}"

    def _count_failure(self, cause: str) -> None:
        """Count a failure of engines that are not batch jobs; give up after several in a row.

        Call this only if the failure has left the cluster without engines. `cause` goes into
        the error that the waiting tasks get.
        """
        self._attempts.note_refusal()
        if self._attempts.wasted_count >= FAILED_SETS_MAX:
            self._why_given_up = (
                f"engines have failed {FAILED_SETS_MAX} times in a row: {cause}"
            )

    def _end_stranded_tasks(self, overview: Overview, client: Client) -> None:
        if not overview.balanced_count:  # later tasks get new attempts
            self._attempts.wasted_count, self._why_given_up = 0, ""
            if not self._engine_sets.has_running:
                self._trouble = ""
        elif self._why_given_up and not (overview.engines or self._engine_sets.has_running):
            abandon_tasks(client, self._why_given_up)
