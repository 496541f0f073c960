"""Detects tasks that wait for tasks for which no engine is free, and warns their users.

A task that waits in its main thread lends its engine (`system.lending`). A task that waits in
another way, such as in a coroutine, cannot. If every engine runs such a task, nothing moves.
"""

from __future__ import annotations

from parallelz.controller.links.sessions import Session, Sessions
from parallelz.core.scheduler import Scheduler
from parallelz.protocol.messages import Notice

PERIOD_S = 0.7
TEXT = (
    "nothing moves: each engine runs a task that has submitted tasks itself, and these find no"
    " engine. Start more engines, or let such tasks wait with get() in their main thread:"
    " then they lend their engine"
)


class DeadlockDetector:
    """Checks for a deadlock from time to time."""

    def __init__(self, scheduler: Scheduler, sessions: Sessions) -> None:
        self._roster = scheduler.roster
        self._sessions = sessions
        self._checked_s = 0.0
        self._ended_count = -1  # at the last check, if nothing seemed to move; otherwise -1
        self._has_warned = False

    def check_timers(self, now_s: float) -> None:
        """Check if that is due; warn users if two checks in a row find the same deadlock."""
        if now_s < self._checked_s + PERIOD_S:
            return
        self._checked_s = now_s
        concerned = self._concerned()
        if not concerned:
            self._ended_count, self._has_warned = -1, False
            return
        ended_count = sum(engine.ended_count for engine in self._roster.engines.values())
        if ended_count == self._ended_count and not self._has_warned:
            self._has_warned = True
            for session in concerned:
                session.control.put(Notice(TEXT))
        self._ended_count = ended_count

    def _concerned(self) -> list[Session]:
        """Return the clients whose tasks seem to block each other; usually none."""
        roster = self._roster
        waiting = roster.open.queue
        if not waiting.count or any(len(e.placed) != 1 for e in roster.engines.values()):
            return []  # an engine is free, or has lent itself
        counts = waiting.counts()
        processes = {
            (client.peer.host_id, client.peer.pid)
            for client in self._sessions.of_role("client")
            if counts[client.id]
        }
        concerned: dict[str, Session] = {}
        for engine in roster.engines.values():
            if (engine.info.peer.host_id, engine.info.peer.pid) not in processes:
                return []  # this engine will become free
            for task in engine.placed:
                if (owner := self._sessions.by_id.get(task.session_id)) is not None:
                    concerned[owner.id] = owner
        return list(concerned.values())
