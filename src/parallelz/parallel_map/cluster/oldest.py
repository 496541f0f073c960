"""Finds the task of a map on a cluster that has run longest, for its bar and for Ctrl-C."""

from __future__ import annotations

import contextlib
import itertools
import math
import time
from collections.abc import Callable, Iterable, Iterator

from parallelz.client.results.task_group import TaskRef
from parallelz.client.wire.connection import Connection, Request
from parallelz.client.wire.pending.submission import Submission
from parallelz.errors import ParallelzError
from parallelz.ids import parse_task_id
from parallelz.protocol.answers import EngineLoad, Overview
from parallelz.protocol.messages import AskState

Unfinished = Callable[[], Iterator[tuple[TaskRef, range]]]
"""Yields the tasks that have not ended, each with the numbers of its items."""

ASK_PERIOD_S = 1.0


def ask_for_overview(connection: Connection) -> Request:
    return connection.ask(lambda number: AskState(number, "overview"))


def oldest_in(
    overview: Overview, connection: Connection, unfinished: Unfinished
) -> tuple[EngineLoad, range] | None:
    """Return the engine whose task of the map has run longest, and the items of that task."""
    loads = {
        parsed[1]: load
        for load in overview.engines
        if (parsed := parse_task_id(load.task_id)) and parsed[0] == connection.session_id
    }
    running = (
        (load, items)
        for (submission, index), items in unfinished()
        if (load := loads.get(submission.first_number + index)) is not None
    )
    found = itertools.islice(running, len(loads))
    return max(found, key=lambda each: each[0].for_s, default=None)


class OldestWatch:
    """Serves as `Bar.find_oldest`. It never blocks: a later call reads the controller's answer.

    `submissions` are those of a `map`, whose many finished tasks must not be searched for each
    drawing.
    """

    def __init__(
        self,
        connection: Connection,
        unfinished: Unfinished,
        submissions: Callable[[], Iterable[Submission]] | None = None,
    ) -> None:
        self._connection = connection
        self._unfinished = unfinished
        self._submissions = submissions
        self._request: Request | None = None
        self._asked_s = -math.inf
        self._found: tuple[range, float] | None = None  # its items, and when it has started

    def __call__(self) -> tuple[range, float] | None:
        engine_count = len(self._connection.ledger.engines)
        if self._submissions is not None:
            if sum(each.pending_count for each in self._submissions()) > engine_count:
                return None
            last = [*self._unfinished()]
            self._unfinished = lambda: (k for k in last if k[0][0].is_pending(k[0][1]))
            self._submissions = None
        left = [items for _, items in itertools.islice(self._unfinished(), engine_count + 1)]
        if len(left) > engine_count:
            return None
        with contextlib.suppress(ParallelzError):  # the map itself reports a lost cluster
            self._ask()
        if self._found is None or self._found[0] not in left:
            return None
        return self._found

    def _ask(self) -> None:
        now_s = time.monotonic()
        if (request := self._request) is None:
            if now_s - self._asked_s >= ASK_PERIOD_S:
                self._asked_s, self._request = now_s, ask_for_overview(self._connection)
        elif request.is_answered():
            self._request = None
            found = oldest_in(request.take(Overview), self._connection, self._unfinished)
            self._found = found and (found[1], self._asked_s - found[0].for_s)

    def close(self) -> None:
        if self._request is not None:
            self._request.drop()
