"""Remembers which runs of tasks an engine has started recently."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from itertools import repeat

import msgspec

from parallelz.ids import SessionId

REMEMBERED_COUNT_MAX = 50_000  # many times what is placed on an engine at once


class Started(msgspec.Struct, gc=False):
    """Tasks of a client that were started one after another."""

    start: int  # how many tasks the engine had started before
    end: int  # and afterwards
    session_id: SessionId
    numbers: Sequence[int]
    run: int


class LatestStarts:
    """Answers which run of a task was started last, for the latest tasks.

    Starts are frequent and queries are rare. So a start only records its batch, and a query
    indexes the single tasks.
    """

    def __init__(self) -> None:
        self._new: deque[Started] = deque()  # not in the index yet
        self._new_count = 0
        # The index has two generations, because forgetting tasks one by one is slow.
        self._runs: dict[SessionId, dict[int, int]] = {}
        self._older: dict[SessionId, dict[int, int]] = {}
        self._indexed_count = 0  # in `_runs`

    def add(self, started: Started) -> None:
        """Record tasks that were started."""
        self._new.append(started)
        self._new_count += len(started.numbers)
        if self._new_count > REMEMBERED_COUNT_MAX:
            while self._new_count - len(self._new[0].numbers) >= REMEMBERED_COUNT_MAX:
                self._new_count -= len(self._new.popleft().numbers)

    def run_of(self, session_id: SessionId, number: int) -> int:
        """Return the last run of a task that was started; 0: none, or long ago."""
        if self._new:
            self._index()
        for runs in (self._runs, self._older):
            if session_id in runs and number in runs[session_id]:
                return runs[session_id][number]
        return 0

    def _index(self) -> None:
        if self._indexed_count >= REMEMBERED_COUNT_MAX:
            self._older, self._runs, self._indexed_count = self._runs, {}, 0
        for started in self._new:
            runs = self._runs.setdefault(started.session_id, {})
            runs.update(zip(started.numbers, repeat(started.run)))
        self._indexed_count += self._new_count
        self._new.clear()
        self._new_count = 0
