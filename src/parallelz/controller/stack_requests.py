"""Passes questions about what an engine is doing on to the engine or to its supervisor."""

from __future__ import annotations

from parallelz.controller.links.sessions import Session, Sessions
from parallelz.ids import EngineId
from parallelz.protocol.messages import AskStacks, ErrorInfo, Reply, StacksTaken, TakeStacks


class StackRequests:
    """The requests that no peer has answered yet."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._open: dict[str, tuple[Session, int, EngineId]] = {}  # who asked, by request key

    def __len__(self) -> int:
        return len(self._open)

    def ask(self, session: Session, message: AskStacks) -> None:
        """Forward the request of a client."""
        engine = self._sessions.by_engine.get(message.engine_id)
        if engine is None:
            self._refuse(session, message.request_id, "it is gone")
            return
        told = self._sessions.supervisor_of(engine) if message.from_outside else engine
        if told is None:
            text = "it does not answer, and has no supervisor that could look at it"
            self._refuse(session, message.request_id, text)
            return
        key = f"{session.id}/{message.request_id}"
        self._open[key] = (session, message.request_id, message.engine_id)
        told.control.put(TakeStacks(key, engine.id, message.seconds))

    def answer(self, message: StacksTaken) -> None:
        """Forward the answer of an engine or a supervisor."""
        if message.request_key in self._open:
            session, request_id, _ = self._open.pop(message.request_key)
            session.control.put(Reply(request_id, message.data))

    def engine_is_gone(self, engine_id: EngineId) -> None:
        """Answer the open requests about an engine that is gone."""
        for key, (session, request_id, asked_id) in list(self._open.items()):
            if asked_id == engine_id:
                del self._open[key]
                self._refuse(session, request_id, "it has just ended")

    def _refuse(self, session: Session, request_id: int, why: str) -> None:
        session.control.put(Reply(request_id, error=ErrorInfo("EngineError", why)))
