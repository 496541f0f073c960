"""Remembers which tasks have ended, in one bit each.

A dependency may name a task that ended long ago, and the core forgets ended tasks. But clients
number their tasks, so one bit per task is enough, and complete blocks of bits collapse into one
number: a million ended tasks of a client take a few hundred bytes.
"""

from __future__ import annotations

from typing import NamedTuple

from parallelz.ids import (
    EngineId,
    SessionId,
    TaskId,
    number_of,
    parse_task_id,
    session_of,
)
from parallelz.lru import LRU

GONE = EngineId(-2)  # it ran on an engine that is gone
BLOCK_BITS = 1024
FULL_BLOCK = (1 << BLOCK_BITS) - 1
DETAILS_COUNT_MAX = 10_000
DETAIL_BLOCKS_MAX = 1000  # if tasks end far from each other


class End(NamedTuple):
    """How a task ended."""

    engine_id: EngineId  # or NOWHERE
    ok: bool


class Blame(NamedTuple):
    """The cause of a task's failure, for its dependent tasks."""

    name: str  # such as "'b' (client-7)"
    how: str  # such as "failed", or "could not run as 'a' (client-3) failed"
    root: str  # the original cause, such as "'a' (client-3) failed"


class EndedTasks:
    """The ended tasks of one client, by number from 0."""

    def __init__(self) -> None:
        self._full_below = 0  # blocks
        self._end = 0  # no task from this number on has ended
        self._arrived_end = 0  # no task from this number on has arrived
        self._full: set[int] = set()
        self._partial: dict[int, int] = {}
        # By block: twice the engine, plus ok, of the latest tasks and of those before them.
        self._details: dict[int, list[int | None]] = {}
        self._earlier_details: dict[int, list[int | None]] = {}
        self._details_count = 0
        self.blames: LRU[int, Blame] = LRU(DETAILS_COUNT_MAX)  # of the latest failures

    def arrive(self, end: int) -> None:
        """Record that a task has arrived, whose number is one less than `end`."""
        if end > self._arrived_end:
            self._arrived_end = end

    def is_new(self, number: int) -> bool:
        """Whether no task with this number or a higher one has arrived or ended."""
        return number >= self._arrived_end and number >= self._end

    def add(self, number: int, engine_id: EngineId, *, ok: bool, count: int = 1) -> None:
        """Record how tasks ended; remember the details of the latest `DETAILS_COUNT_MAX`."""
        self.mark(number, count, 2 * engine_id + ok)
        self._details_count += count
        if self._details_count >= DETAILS_COUNT_MAX or len(self._details) > DETAIL_BLOCKS_MAX:
            self._details, self._earlier_details, self._details_count = {}, self._details, 0

    def mark(self, number: int, count: int = 1, code: int | None = None) -> None:
        """Record that consecutive tasks have ended; without details, unless there is a code."""
        end = number + count
        if end > self._end:
            self._end = end
        while number < end:
            block, place = divmod(number, BLOCK_BITS)
            length = min(end - number, BLOCK_BITS - place)
            self._fill(block, ((1 << length) - 1) << place)
            if code is not None:
                if (codes := self._details.get(block)) is None:
                    codes = self._details[block] = [None] * BLOCK_BITS
                codes[place : place + length] = [code] * length
            number += length

    def _fill(self, block: int, bits: int) -> None:
        bits |= self._partial.get(block, 0)
        if bits == FULL_BLOCK:
            self._partial.pop(block, None)
            self._full.add(block)
            while self._full_below in self._full:
                self._full.discard(self._full_below)
                self._full_below += 1
        else:
            self._partial[block] = bits

    def is_passed(self, number: int) -> bool:
        """Whether a later task has ended, so that this one cannot arrive any more."""
        return number < self._end

    def __contains__(self, number: int) -> bool:
        if number >= self._end:
            return False
        block, bit = divmod(number, BLOCK_BITS)
        if block < self._full_below or block in self._full:
            return True
        return bool(self._partial.get(block, 0) >> bit & 1)

    def details(self, number: int) -> End | None:
        """Return how a task ended, if that is still known."""
        block, place = divmod(number, BLOCK_BITS)
        for details in (self._details, self._earlier_details):
            if block in details and (code := details[block][place]) is not None:
                return End(EngineId(code // 2), bool(code % 2))
        return None


class EndedTasksByClient:
    """The ended tasks of all clients that may still refer to them."""

    def __init__(self) -> None:
        self.by_client: dict[SessionId, EndedTasks] = {}

    def of(self, session_id: SessionId) -> EndedTasks:
        """Return the ended tasks of a client; callers may add to them."""
        ended = self.by_client.get(session_id)
        if ended is None:
            ended = self.by_client[session_id] = EndedTasks()
        return ended

    def blame_of(self, task_id: TaskId) -> Blame:
        """Return the cause of a task's failure, for its dependent tasks."""
        ended = self.by_client.get(session_of(task_id))
        blame = None if ended is None else ended.blames.get(number_of(task_id))
        return blame or Blame(task_id, "failed", f"{task_id} failed")

    def find(self, task_id: TaskId) -> End | None:
        """Return how a task ended; None if it has not, or if that has been forgotten."""
        parsed = parse_task_id(task_id)
        return None if parsed is None else self.details(*parsed)

    def details(self, session_id: SessionId, number: int) -> End | None:
        """Return how a task of a client ended; see `find`."""
        ended = self.by_client.get(session_id)
        return None if ended is None else ended.details(number)
