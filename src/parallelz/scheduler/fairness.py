"""Which task comes next: by priority, then in equal shares of time between clients.

Each client has a clock that advances by the expected duration of its tasks (start-time fair
queueing; P. Goyal, H. Vin, H. Cheng, 1996). The client whose clock is furthest behind is served
first. So a client with a million tasks does not keep one with ten waiting, and hour-long tasks
do not delay short ones of another client. A client that returns after a pause starts at the
present time: it cannot save up unused shares.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left, insort
from collections import Counter
from dataclasses import dataclass, field

from parallelz.ids import Digest, SessionId
from parallelz.scheduler.batch import Batch, Chain

LINES_KEPT_MAX = 16  # clients without ready tasks
LEVELS_KEPT_MAX = 16  # priorities without ready tasks


class Shares:
    """Counts how many seconds of engine time each client has used: the client's *clock*."""

    def __init__(self) -> None:
        self._used_s: dict[SessionId, float] = {}
        self._present_s = 0.0  # the clock of the client that was served last

    def of(self, session_id: SessionId) -> float:
        """Return a client's clock: the seconds of engine time that count as used by it.

        An unknown client starts level with the one that was served last.
        """
        return self._used_s.get(session_id, self._present_s)

    def enter(self, session_id: SessionId) -> float:
        """Register a client that has ready tasks again, and return its used engine time.

        That time is raised to that of the client served last, so a pause earns no advantage.
        """
        used_s = max(self._used_s.get(session_id, 0.0), self._present_s)
        self._used_s[session_id] = used_s
        return used_s

    def serve(self, session_id: SessionId, expected_s: float) -> None:
        """Add the expected duration of a placed task to the engine time of its client."""
        used_s = self._used_s.get(session_id, self._present_s)
        if used_s > self._present_s:
            self._present_s = used_s
        self._used_s[session_id] = used_s + expected_s

    def charge(self, session_id: SessionId, more_s: float) -> None:
        """Add `more_s` seconds to the engine time that a client has used.

        A task is first counted with its expected duration on one engine. This corrects the
        count if it ran longer, or keeps other engines idle for its cores, so that the client
        gets no more than its fair share.
        """
        if session_id in self._used_s:
            self._used_s[session_id] += more_s

    def forget(self, session_id: SessionId) -> None:
        self._used_s.pop(session_id, None)


@dataclass(slots=True)
class _Line:
    """The ready tasks of one client with one priority.

    Consumers, which have results among their arguments, go before other tasks, because they let
    these results be freed. Those with the same function keep their order.
    """

    number: int  # breaks ties
    batches: Chain = field(default_factory=Chain)
    consumers: dict[Digest, Batch] = field(default_factory=dict)  # the last of each function
    has_turn: bool = False  # it has an entry in `_Level.turns`


@dataclass(slots=True)
class _Level:
    """The ready tasks with one priority, in a queue per client, so that clients take turns."""

    lines: dict[SessionId, _Line] = field(default_factory=dict)
    # A heap: the clock of each line, which may have gone on since, or nothing may be ready.
    turns: list[tuple[float, int, SessionId]] = field(default_factory=list)
    ready_count: int = 0


class FairQueue:
    """A queue of ready tasks, ordered by priority and then fairly between clients.

    Among equal priorities, the client that has used the least engine time goes first. `shares`
    has these times.
    """

    __slots__ = ("_levels", "_priorities", "_shares", "count")

    def __init__(self, shares: Shares) -> None:
        self._shares = shares
        self._levels: dict[int, _Level] = {}
        self._priorities: list[int] = []  # ascending
        self.count = 0  # of tasks

    def push(self, batch: Batch, *, first: bool = False, must_fetch: bool = False) -> None:
        """Add a batch behind those of its client and priority, or before them if `first`.

        Tasks that take results of other tasks as arguments go ahead of the rest. With
        `must_fetch`, such a batch has to wait for a transfer, so it does not pass others of
        this kind.
        """
        options, session_id = batch.options, batch.session_id
        priority = 0 if options is None else options.priority
        level = self._levels.get(priority)
        if level is None:
            level = self._levels[priority] = _Level()
            insort(self._priorities, priority)
        line = level.lines.get(session_id)
        if line is None:
            line = level.lines[session_id] = _Line(len(level.lines))
        if not line.batches.count:
            used_s = self._shares.enter(session_id)
            if not line.has_turn:
                line.has_turn = True
                heapq.heappush(level.turns, (used_s, line.number, session_id))
        before = None if first else line.batches.last
        if options is not None and options.inputs and not first:
            oldest = next(iter(line.consumers.values()), None) if must_fetch else None
            before = line.consumers.get(batch.digest, oldest)
            line.consumers[batch.digest] = batch
        line.batches.insert(batch, before)
        level.ready_count += batch.count
        self.count += batch.count

    def head(self) -> Batch | None:
        """Return the batch that should get an engine next, without removing it.

        Return None if the queue is empty.
        """
        if not self.count:
            return None
        level = self._top()
        turns = level.turns
        while True:
            used_s, number, session_id = turns[0]
            line = level.lines[session_id]
            if not line.batches.count:
                heapq.heappop(turns)
                line.has_turn = False
            elif len(turns) > 1 and (now_s := self._shares.of(session_id)) > used_s:
                heapq.heapreplace(turns, (now_s, number, session_id))
            else:
                return line.batches.first

    def heads(self) -> list[Batch]:
        """Return the first ready batch of each client at each priority.

        They stay in the queue. These are the candidates to start next: if one must wait, as for
        free cores, it holds up only the tasks of its own client and priority.
        """
        lines = (line for level in self._levels.values() for line in level.lines.values())
        return [line.batches.first for line in lines if line.batches.first is not None]

    def head_beside(self, batch: Batch) -> Batch | None:
        """Return the first ready batch with the same client and priority as `batch`.

        Return None if there is none. `batch` need not be in this queue.
        """
        level = self._levels.get(batch.priority)
        line = None if level is None else level.lines.get(batch.session_id)
        return None if line is None else line.batches.first

    def _top(self) -> _Level:
        """Return the tasks of the highest priority that has a ready task; there must be one.

        This must not change the order, because decisions would then depend on who observes the
        queue.
        """
        for priority in reversed(self._priorities):
            level = self._levels[priority]
            if level.ready_count:
                return level
        raise IndexError("nothing is ready")

    def remove(self, batch: Batch) -> None:
        level = self._levels[batch.priority]
        line = level.lines[batch.session_id]
        line.batches.remove(batch)
        if line.consumers and line.consumers.get(batch.digest) is batch:
            del line.consumers[batch.digest]
        self.count -= batch.count
        level.ready_count -= batch.count
        if level.ready_count:
            return
        if len(level.lines) > LINES_KEPT_MAX:
            level.lines.clear()  # their clients may never return
            level.turns.clear()
        if len(self._levels) > LEVELS_KEPT_MAX:
            del self._levels[batch.priority]
            del self._priorities[bisect_left(self._priorities, batch.priority)]

    def counts(self) -> Counter[SessionId]:
        """Return how many tasks of each client wait in this queue; omit clients with none."""
        counts: Counter[SessionId] = Counter()
        for level in self._levels.values():
            for session_id, line in level.lines.items():
                if line.batches.count:
                    counts[session_id] += line.batches.count
        return counts

    def first_of(self, session_id: SessionId) -> Batch | None:
        """Return the batch of one client that is next in this queue; None if it has none.

        It stays in the queue. Unlike `head`, this ignores whose turn it is.
        """
        for priority in reversed(self._priorities):
            line = self._levels[priority].lines.get(session_id)
            if line is not None and line.batches.count:
                return line.batches.first
        return None

    def batches(self) -> list[Batch]:
        """Return all batches in this queue, highest priority first, then grouped by client.

        This is not the order in which they will run, because clients take turns. The list is a
        snapshot, so the caller may end or move the batches while it iterates.
        """
        return [
            batch
            for priority in reversed(self._priorities)
            for line in self._levels[priority].lines.values()
            for batch in line.batches
        ]
