"""The CPU and memory use of engines, which their supervisors measure on demand."""

from __future__ import annotations

import math
from collections.abc import Mapping

from parallelz.controller.links.sessions import Session, Sessions
from parallelz.ids import EngineId, SessionId
from parallelz.protocol.messages import MeasureEngines, Usage

PERIOD_S = 5.0


class EngineUsage:
    """The latest measurements."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._asked_s = -math.inf
        self._by_supervisor: dict[SessionId, Mapping[SessionId, Usage]] = {}

    def latest(self, now_s: float) -> dict[EngineId, Usage]:
        """Return the latest measurements, and request new ones if they are old.

        So the first caller after a pause gets nothing, but no caller waits.
        """
        if now_s >= self._asked_s + PERIOD_S:
            if now_s > self._asked_s + 2 * PERIOD_S:
                self._by_supervisor.clear()
            self._asked_s = now_s
            for supervisor in self._sessions.of_role("supervisor"):
                supervisor.control.put(MeasureEngines())
        known = {
            key: each for usage in self._by_supervisor.values() for key, each in usage.items()
        }
        return {
            engine_id: known[engine.id]
            for engine_id, engine in self._sessions.by_engine.items()
            if engine.id in known
        }

    def take(self, supervisor: Session, usage: Mapping[SessionId, Usage]) -> None:
        """Store the measurements of a supervisor."""
        self._by_supervisor[supervisor.id] = usage
