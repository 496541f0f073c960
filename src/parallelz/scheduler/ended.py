"""Remembers which tasks have ended, in one bit each.

A dependency may name a task that ended long ago, and the scheduler forgets ended tasks. But
clients number their tasks, so one bit per task is enough, and complete blocks of bits collapse
into one number: a million ended tasks of a client take a few hundred bytes.
"""

from __future__ import annotations

from collections import deque

import msgspec

from parallelz.ids import NOWHERE, EngineId, TaskId
from parallelz.scheduler.batch import task_name
from parallelz.structures.lru import LRU

GONE = EngineId(-2)  # it ran on an engine that is gone
BLOCK_BITS = 1024
FULL_BLOCK = (1 << BLOCK_BITS) - 1
DETAILS_COUNT_MAX = 10_000
DETAIL_BLOCKS_MAX = 1000  # if tasks end far from each other

HOW = {
    "ok": "ended well",
    "error": "failed",
    "aborted": "was aborted",
    "engine-lost": "was lost with its engine",
    "impossible": "could not run",
    "timeout": "timed out",
    "lost": "got lost",
}
"""By status: how messages to dependent tasks describe the end of a task."""


class News(msgspec.Struct, frozen=True, gc=False):
    """The outcome of a task, as the tasks that depend on it need to know it."""

    name: str  # such as "'b' (client-7)"
    how: str  # such as "failed", or "could not run as 'a' (client-3) failed"
    ok: bool | None = None  # None: it does not exist, so it satisfies no dependency
    engine_id: EngineId = NOWHERE  # where it ran; or GONE
    cause: str = ""  # the `root` of another task, if that has kept this one from running

    @property
    def root(self) -> str:
        """The text that names the first failure in a chain of dependent tasks.

        An example is "'a' (client-3) failed". It is this task's own end, unless another task
        kept it from running.
        """
        return self.cause or f"{self.name} {self.how}"


class EndedTasks:
    """Remembers which tasks of one client have ended. A client numbers its tasks from 0.

    This takes at most a bit per task; the outcome and the engine are kept only for recent ones.
    """

    def __init__(self) -> None:
        self._full_below = 0  # blocks
        self._end = 0  # no task from this number on has ended
        self._arrived_end = 0  # no task from this number on has arrived
        self._bits: dict[int, int] = {}  # by block, from `_full_below` on
        # By block: twice the engine, plus ok, of the latest tasks and of those before them.
        # A list of one stands for all tasks of its block.
        self._details: dict[int, list[int | None]] = {}
        self._earlier_details: dict[int, list[int | None]] = {}
        self._details_count = 0
        self.failures: LRU[int, News] = LRU(DETAILS_COUNT_MAX)  # the latest
        # The numbers and the label of the latest batches that were aborted as a whole.
        self.aborted: deque[tuple[range, str]] = deque(maxlen=DETAIL_BLOCKS_MAX)

    def arrive(self, end: int) -> None:
        """Record that the client has submitted a task with the number ``end - 1``."""
        if end > self._arrived_end:
            self._arrived_end = end

    def is_new(self, number: int) -> bool:
        """Whether no task with this number or a higher one has arrived or ended.

        Such a submission cannot be a repetition. False does not mean that it is one.
        """
        return number >= self._arrived_end and number >= self._end

    def add(self, number: int, engine_id: EngineId, *, ok: bool, count: int = 1) -> None:
        """Record that `count` consecutive tasks, from `number` on, have ended.

        The engine and the outcome are remembered only for about the latest `DETAILS_COUNT_MAX`
        tasks.
        """
        self.mark(number, count, 2 * engine_id + ok)
        self._details_count += count
        if self._details_count >= DETAILS_COUNT_MAX or len(self._details) > DETAIL_BLOCKS_MAX:
            self._details, self._earlier_details, self._details_count = {}, self._details, 0

    def mark(self, number: int, count: int = 1, code: int | None = None) -> None:
        """Record that `count` consecutive tasks, from `number` on, have ended.

        `code` is twice the engine's id, plus 1 for a success. Without it, the engine and the
        outcome are not stored.
        """
        end = number + count
        if end > self._end:
            self._end = end
        while number < end:
            block, place = divmod(number, BLOCK_BITS)
            length = min(end - number, BLOCK_BITS - place)
            self._bits[block] = self._bits.get(block, 0) | ((1 << length) - 1) << place
            if code is not None and length == BLOCK_BITS:
                self._details[block] = [code]
            elif code is not None:
                codes = self._details.setdefault(block, [None])
                codes *= BLOCK_BITS // len(codes)
                codes[place : place + length] = [code] * length
            number += length
        while self._bits.get(self._full_below) == FULL_BLOCK:
            del self._bits[self._full_below]
            self._full_below += 1

    def is_passed(self, number: int) -> bool:
        """Whether the client's task `number`, or one with a higher number, has ended.

        A client submits its tasks in order. So an unknown task with this number cannot be on
        its way any more, and a task that depends on it need not wait for it to arrive.
        """
        return number < self._end

    def __contains__(self, number: int) -> bool:
        block, bit = divmod(number, BLOCK_BITS)
        return block < self._full_below or bool(self._bits.get(block, 0) >> bit & 1)

    def news_of(self, number: int, task_id: TaskId) -> News | None:
        """Return whether an ended task succeeded and where it ran, for tasks that depend on it.

        `number` is its number within the client, and `task_id` names it in messages. Return
        None if it has not ended, or so long ago that the details were dropped.
        """
        block, place = divmod(number, BLOCK_BITS)
        for details in (self._details, self._earlier_details):
            if (
                block in details
                and (code := details[block][place % len(details[block])]) is not None
            ):
                engine_id, ok = EngineId(code // 2), bool(code % 2)
                if ok:
                    return News(task_id, HOW["ok"], ok, engine_id)
                return self.failures.get(number) or self._failure(number, task_id, engine_id)
        return None

    def _failure(self, number: int, task_id: TaskId, engine_id: EngineId) -> News:
        for numbers, label in self.aborted:
            if number in numbers:
                name = task_name(label, task_id)
                return News(name, HOW["aborted"], ok=False, engine_id=engine_id)
        return News(task_id, HOW["error"], ok=False, engine_id=engine_id)
