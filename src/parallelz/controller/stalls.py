"""Notices tasks that cannot move, so that nobody waits for them in silence."""

from __future__ import annotations

from parallelz.controller.links.sessions import Session, Sessions
from parallelz.controller.tasks import Tasks
from parallelz.ids import SessionId
from parallelz.protocol.answers import NO_ENGINES
from parallelz.protocol.messages import Notice, Offer
from parallelz.scheduler.events import EnginesMissed
from parallelz.scheduler.scheduler import Scheduler

POLL_PERIOD_S = 0.8  # the scheduler warns users at the second poll
FAILED_GRACE_S = 3.0  # for other supervisors to join
NOBODY_STARTS = "nobody starts others in their place"

DEADLOCK_PERIOD_S = 0.7
DEADLOCK = (
    "nothing moves: each engine runs a task that has submitted tasks itself, and these find no"
    " engine. Start more engines, or let such tasks wait with get() in their main thread:"
    " then they lend their engine"
)


class ExpectedEngines:
    """Tells the scheduler whether new engines will come for tasks that have none.

    Only the controller sees what the supervisors, which start engines, are doing.
    """

    def __init__(self, scheduler: Scheduler, sessions: Sessions, tasks: Tasks) -> None:
        self._scheduler = scheduler
        self._sessions = sessions
        self._tasks = tasks
        self._check_s = 0.0
        self._is_short = False  # whether tasks lacked engines at the last poll
        self._failed_s: float | None = None
        # What the engines of failed supervisors offered, and since when they are gone.
        self._lost: list[tuple[Offer, float]] = []

    def engines_failed(self, offer: Offer | None, now_s: float) -> None:
        """Record that a supervisor's engines have died and that it starts no others.

        If no other engines have joined or are expected after `FAILED_GRACE_S`, the tasks that
        need them fail instead of waiting forever. `offer` has the labels and resources that
        these engines had, if known.
        """
        self._failed_s = now_s
        if offer is not None and (offer.labels or offer.resources):
            self._lost = [*(each for each in self._lost if each[0] != offer), (offer, now_s)]

    def next_deadline_s(self) -> float | None:
        """Return when to check again for tasks that lack engines; None if none do."""
        is_due = self._is_short or self._scheduler.board.planner.has_misfits
        return self._check_s if is_due else None

    def check_timers(self, now_s: float) -> None:
        """Tell the scheduler periodically whether engines will come for tasks that lack one."""
        if now_s < self._check_s:
            return
        self._check_s = now_s + POLL_PERIOD_S
        if self._scheduler.roster.engines:
            self._failed_s = None
        if self._lost:  # others may have come in their place
            infos = [engine.info for engine in self._scheduler.roster.engines.values()]
            present = [Offer(info.labels, info.resources) for info in infos]
            self._lost = [
                (offer, since_s)
                for offer, since_s in self._lost
                if offer not in present or now_s < since_s + FAILED_GRACE_S
            ]
        self._is_short = self._scheduler.shortage.exists
        if not self._is_short:
            return
        seen = self._seen(now_s)
        self._tasks.handle(seen, SessionId(""), now_s)
        for offer, since_s in self._lost:
            if seen.is_settled and now_s >= since_s + FAILED_GRACE_S:
                missed = EnginesMissed(NOBODY_STARTS, is_final=True, lost=offer)
                self._tasks.handle(missed, SessionId(""), now_s)

    def _seen(self, now_s: float) -> EnginesMissed:
        supervisors = self._sessions.of_role("supervisor")
        children = [
            child for each in supervisors for child in {*each.children} - each.dead_children
        ]
        if any(each.successors_count for each in supervisors) or not all(
            child in self._sessions.by_id for child in children
        ):
            return EnginesMissed("others are being started in the place of those that died")
        is_final = (
            self._failed_s is not None
            and now_s >= self._failed_s + FAILED_GRACE_S
            and not children
            and not self._sessions.by_engine
            and not self._scheduler.roster.starts_on_demand
        )
        if is_final:
            return EnginesMissed(NOBODY_STARTS, is_final=True)
        joined = self._scheduler.roster.by_session
        is_settled = all(child in joined for child in children)
        return EnginesMissed("they wait until one joins", is_settled=is_settled)


class QueuedJobs:
    """Tells clients why the batch jobs of the engines have not started yet.

    One client reports the reason, which counts only while that client is connected.
    """

    def __init__(self, scheduler: Scheduler, sessions: Sessions) -> None:
        self._scheduler = scheduler
        self._sessions = sessions
        self._source, self._why = SessionId(""), ""
        self._warned: set[SessionId] = set()

    def take(self, source: SessionId, why: str) -> None:
        """Store `why` the batch jobs are still queued, as the client `source` reports it.

        While there are no engines, each client with tasks is warned once.
        """
        self._source, self._why = source, why
        if why and not self._scheduler.roster.engines:
            waiting = self._sessions.by_id.keys() & self._scheduler.board.tasks.clients()
            # It begins like the scheduler's warning before it, so that the same filter applies.
            start = "tasks wait: " if self._scheduler.roster.last_loss else ""
            notice = Notice(start + self.explained(NO_ENGINES))
            for client in waiting - self._warned:
                self._sessions.by_id[client].control.put(notice)
            self._warned = waiting

    def explained(self, sentence: str) -> str:
        """Append why the batch jobs are queued to a sentence that says there are no engines."""
        is_known = self._why and self._source in self._sessions.by_id
        if is_known and sentence.endswith(NO_ENGINES):
            return f"{sentence}, because {self._why}"
        return sentence


class DeadlockDetector:
    """Detects tasks that wait for tasks for which no engine is free, and warns their users.

    A task that waits in its main thread lends its engine (`system.python.lending`). A task that
    waits in another way, such as in a coroutine, cannot. If every engine runs such a task,
    nothing moves.
    """

    def __init__(self, scheduler: Scheduler, sessions: Sessions) -> None:
        self._roster = scheduler.roster
        self._sessions = sessions
        self._checked_s = 0.0
        self._ended_count = -1  # at the last check, if nothing seemed to move; otherwise -1
        self._has_warned = False

    def check_timers(self, now_s: float) -> None:
        """Check if that is due; warn users if two checks in a row find the same deadlock."""
        if now_s < self._checked_s + DEADLOCK_PERIOD_S:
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
                session.control.put(Notice(DEADLOCK))
        self._ended_count = ended_count

    def _concerned(self) -> list[Session]:
        """Return the clients to warn if the cluster looks deadlocked; usually none.

        It looks so if every engine runs one task that has itself submitted tasks, and these are
        queued, so that no engine will become free for them. The clients are the owners of the
        running tasks.
        """
        roster = self._roster
        waiting = roster.open.queue
        engines = [e for e in roster.engines.values() if e.id not in roster.open.spared]
        if not waiting.count or any(len(engine.placed) != 1 for engine in engines):
            return []  # an engine is free, or has lent itself
        counts = waiting.counts()
        processes = {
            (client.peer.host_id, client.peer.pid)
            for client in self._sessions.of_role("client")
            if counts[client.id]
        }
        concerned: dict[str, Session] = {}
        for engine in engines:
            if (engine.info.peer.host_id, engine.info.peer.pid) not in processes:
                return []  # this engine will become free
            for task in engine.placed:
                if (owner := self._sessions.by_id.get(task.session_id)) is not None:
                    concerned[owner.id] = owner
        return list(concerned.values())
