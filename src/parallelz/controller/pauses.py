"""Decides which silent peers are only paused, so that giving them up would lose work."""

from __future__ import annotations

from collections.abc import Callable

from parallelz.controller.history.recording import Recording
from parallelz.controller.links.sessions import Session, Sessions
from parallelz.controller.options import ControllerLimits
from parallelz.controller.tasks import Tasks
from parallelz.protocol.messages import Notice
from parallelz.scheduler.events import EnginePaused

GOING_ON = (
    "\nparallelz: the engines keep running the tasks of this program while it is stopped\n"
)


class Pauses:
    """Decides whether a silent peer is only paused, so that dropping it would lose work.

    Examples are a program stopped with Ctrl-Z, a sleeping laptop, and the paused workers of a
    pool. The controller waits longer for these than for other silent peers.

    Attributes
    ----------
    tell_stopped
        Shows a text to the user of the stopped process with this pid.
    """

    def __init__(
        self, sessions: Sessions, tasks: Tasks, recording: Recording, limits: ControllerLimits
    ) -> None:
        self.tell_stopped: Callable[[int, str], None] = lambda pid, text: None
        self._sessions = sessions
        self._tasks = tasks
        self._recording = recording
        self._limits = limits

    def note_paused_engines(self, supervisor: Session, span_s: float, now_s: float) -> None:
        """Note that a supervisor keeps its engines stopped for `span_s` more seconds.

        That time counts neither as their silence nor towards the time limits of their tasks.
        """
        for engine in filter(None, map(self._sessions.by_id.get, supervisor.children)):
            engine.paused_until_s = max(engine.paused_until_s, now_s) + span_s
            self._tasks.handle(EnginePaused(engine.id, span_s), supervisor.id, now_s)

    def note_stopped_client(self, client: Session, now_s: float) -> None:
        """Tell the user of a program stopped with Ctrl-Z that its tasks keep running.

        The user might otherwise believe that the computation is paused.
        """
        engines = self._sessions.by_engine.values()
        if self._tasks.are_left(client.id) and any(e.paused_until_s < now_s for e in engines):
            self.tell_stopped(client.peer.pid, GOING_ON)

    def keeps(self, peer: Session, now_s: float) -> bool:
        """Return whether to keep waiting for a peer whose grace period is over."""
        if peer.role == "client":
            return self._keeps_client(peer, now_s)
        return now_s < peer.paused_until_s + self._limits.away_grace_s

    def _keeps_client(self, client: Session, now_s: float) -> bool:
        """Return whether to keep waiting for a silent client, so that it gets its results.

        That is so if its process is only stopped, or if it may be asleep and there is no
        history that would keep them. Engines hold the large results, and finally stop for lack
        of room. So these are not kept forever at the cost of other clients.
        """
        has_history = self._recording.has_history
        sender = client.bulk.sender
        has_results = self._tasks.are_left(client.id) or sender.waiting or sender.kept_count
        may_sleep = now_s < client.silent_since_s + self._limits.sleep_grace_s
        if not (client.is_stopped or (may_sleep and has_results and not has_history)):
            return False
        others = [
            each
            for each in self._sessions.of_role("client")
            if each.bulk.routing_id is not None and self._tasks.are_left(each.id)
        ]
        if not (others and self._recording.pending_acks.awaits_delivery_to(client.bulk)):
            return True
        limit_s = self._limits.held_grace_s
        if has_history or now_s >= client.silent_since_s + limit_s:
            return False
        text = (
            f"{client!r} does not answer, and engines keep its large results for up to"
            f" {limit_s:g} s, which can hold up your tasks. Continue or end that program"
        )
        for each in others:
            each.control.put(Notice(text))
        return True
