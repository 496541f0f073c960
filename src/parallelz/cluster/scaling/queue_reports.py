"""Tells the controller why jobs are still queued, so that every client can learn it."""

from __future__ import annotations

import math
import time

from parallelz.client.client import Client
from parallelz.launch import launcher
from parallelz.launch.engine_sets import EngineSets
from parallelz.protocol.answers import Overview
from parallelz.protocol.messages import JobsQueued

REFRESH_PERIOD_S = 60.0  # some systems need a command for each job's reason


class QueueReporter:
    """Tells the controller why the batch jobs of a cluster are still waiting in the queue."""

    def __init__(self, engine_sets: EngineSets) -> None:
        self._sets = engine_sets
        self._queued_s = math.inf  # since when a set has been pending
        self._asked_s = -math.inf
        self._why = ""

    def is_due(self) -> bool:
        """Return whether batch jobs have been queued so long that users should be told why.

        Call this often, because the time counts from the first call that finds the jobs queued.
        """
        now_s = time.monotonic()
        if any(each.is_pending for each in self._sets.by_id().values()):
            self._queued_s = min(self._queued_s, now_s)
        else:
            self._queued_s, self._asked_s = math.inf, -math.inf
        return now_s >= self._queued_s + launcher.QUEUE_NOTICE_S

    def report(self, overview: Overview, client: Client, trouble: str = "") -> None:
        """Tell the controller why tasks wait without any engine, so that clients can say so.

        The reason comes from the batch system if jobs are queued, and is `trouble` otherwise.
        When it no longer applies, it is withdrawn.
        """
        before, is_needed = self._why, overview.ready_count and not overview.engines
        if not (self.is_due() and is_needed):
            self._why, self._asked_s = trouble if is_needed else "", -math.inf
        elif time.monotonic() >= self._asked_s + REFRESH_PERIOD_S:
            self._why, self._asked_s = self._sets.why_waiting(), time.monotonic()
        if self._why or before:  # each time, because a client or the controller may be new
            client.connection.pump.put_control(JobsQueued(self._why))
