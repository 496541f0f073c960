"""Records the loss of an engine when the next controller need not ask about it any more.

A restarted controller waits only for the engines that the history lists as present. So a loss
must be stored after the ends of all tasks that the engine may have started, or they would run
again. And the supervisor must keep its report until the loss is stored, or the next controller
would wait for it in vain, and then fail every task that the engine may have had.
"""

from __future__ import annotations

from dataclasses import dataclass

from parallelz.controller.history.recording import Recording
from parallelz.controller.links.pending_acks import PendingAck
from parallelz.controller.links.sessions import Link, Session, Sessions
from parallelz.ids import SessionId, session_of
from parallelz.protocol.messages import EngineDied
from parallelz.scheduler.recovery import Recovery

CHECK_PERIOD_S = 0.02


@dataclass
class _Loss:
    cause: str
    clients: set[SessionId]  # which may send tasks again that the engine had started
    engine: Session | None = None  # None: the history does not list it as present
    is_in_doubt: bool = False  # it may have started any task from before the restart
    report: PendingAck | None = None


class Losses:
    """Delays recording the loss of an engine until the fate of all its tasks is stored."""

    def __init__(self, recovery: Recovery, recording: Recording, sessions: Sessions) -> None:
        self._recovery = recovery
        self._recording = recording
        self._sessions = sessions
        self._losses: dict[SessionId, _Loss] = {}
        self._check_s = 0.0

    def __len__(self) -> int:
        return len(self._losses)

    def add(self, engine: Session, death: EngineDied) -> None:
        """Queue the loss of an engine for the history; the scheduler has handled it already.

        `check_timers` records it once the ends of the engine's tasks are stored.
        """
        loss = self._loss_of(death)
        loss.engine = engine
        loss.clients |= self._recovery.clients_claimed_by(engine.id)
        loss.is_in_doubt |= not engine.has_joined and death.started_count < 0

    def add_report(self, supervisor: Link, death: EngineDied) -> None:
        """Delay acknowledging a supervisor's report of a dead engine until it is recorded."""
        loss = self._loss_of(death)
        loss.is_in_doubt &= death.started_count < 0
        loss.clients |= {session_of(t) for t in death.started if self._recovery.is_claimed(t)}
        loss.report = loss.report or self._recording.pending_acks.hold_for_write(supervisor)

    def _loss_of(self, death: EngineDied) -> _Loss:
        self._check_s = 0.0
        return self._losses.setdefault(death.session_id, _Loss(death.cause, set()))

    def client_has_returned(self, client: SessionId) -> None:
        """Note that a client sends no more tasks from before the restart."""
        for loss in self._losses.values():
            loss.clients.discard(client)

    def next_deadline_s(self) -> float | None:
        """Return when to check whether a loss can be recorded; None if there is no loss."""
        return self._check_s if self._losses else None

    def check_timers(self, now_s: float, *, awaits_clients: bool) -> None:
        """Write to the history the lost engines for whose tasks nothing is left to decide.

        `awaits_clients` means that clients may still send tasks from before a restart again.
        """
        if not self._losses or now_s < self._check_s:
            return
        self._check_s = now_s + CHECK_PERIOD_S
        for session_id, loss in list(self._losses.items()):
            if not (self._is_needed(loss) or (awaits_clients and loss.clients)):
                del self._losses[session_id]
                session = self._sessions.by_id.get(session_id)
                is_back = session is not None and session.has_joined
                engine = None if is_back else loss.engine
                self._recording.engine_lost(engine, loss.cause, loss.report)

    def _is_needed(self, loss: _Loss) -> bool:
        if self._recovery.is_holding:
            return True
        if loss.is_in_doubt and any(c.is_returning for c in self._sessions.of_role("client")):
            return True
        return loss.engine is not None and (
            self._recording.unsaved.has_ends_of(loss.engine)
            or self._recording.pending_acks.awaits_delivery_from(loss.engine)
        )
