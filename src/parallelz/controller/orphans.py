"""Closes the actors of clients that are gone, after the calls that these have submitted."""

from __future__ import annotations

from parallelz.controller.links.sessions import Sessions
from parallelz.ids import SessionId, TaskId, session_of
from parallelz.protocol.messages import CloseActor
from parallelz.scheduler.roster import Engine, Roster

PERIOD_S = 0.5


class Orphans:
    """Closes the actors whose clients are gone.

    It searches regularly, so it also finds actors from before a restart of the controller.
    """

    def __init__(self, roster: Roster, sessions: Sessions) -> None:
        self._roster = roster
        self._sessions = sessions
        self._check_s = 0.0
        self._closing: set[TaskId] = set()

    def check_timers(self, now_s: float) -> None:
        """Tell engines to close the actors of departed clients, once their calls have run.

        Do not call this after a restart while clients may still reconnect.
        """
        if now_s < self._check_s:
            return
        self._check_s = now_s + PERIOD_S
        self._closing &= self._roster.actors.keys()
        for actor_id, engine in self._roster.actors.items():
            client = session_of(actor_id)
            is_orphan = client not in self._sessions.by_id and actor_id not in self._closing
            if is_orphan and not _has_calls(engine, client):
                self._closing.add(actor_id)
                self._sessions.by_engine[engine.id].control.put(CloseActor(actor_id))


def _has_calls(engine: Engine, client: SessionId) -> bool:
    placed = (batch.is_direct and batch.session_id == client for batch in engine.placed)
    return engine.direct.first_of(client) is not None or any(placed)
