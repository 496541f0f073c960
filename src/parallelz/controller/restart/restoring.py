"""Restores unfinished tasks from the history after a restart, page by page."""

from __future__ import annotations

import logging
from collections.abc import Sequence

import msgspec

from parallelz.controller.history.recording import Recording
from parallelz.controller.links.sessions import Definition, Sessions
from parallelz.controller.membership import Membership
from parallelz.controller.restart.rejoining import Rejoining
from parallelz.controller.tasks import Tasks
from parallelz.ids import Digest, SessionId
from parallelz.protocol.answers import content_of
from parallelz.protocol.buffers import Buffer
from parallelz.protocol.messages import Reply
from parallelz.scheduler.events import RecoveryBegan, RecoveryLoaded, RecoveryMayEnd
from parallelz.store.restored import Restored, RestoredTask

logger = logging.getLogger(__name__)

ASK_AGAIN_S = 1.0
GIVE_UP_S = 60.0
REPORT_WAIT_S = 2.0
POLL_PERIOD_S = 0.1


class Restoring:
    """Asks the recorder for unfinished tasks and known engines, and restores them.

    Until everything is loaded, however long that takes, only the recorder is admitted. The
    grace periods for the return of other peers start afterwards. Before any task runs, clients
    have `REPORT_WAIT_S` to say which answers they have, and supervisors to report the engines
    that the history does not know, or whose last results it lacks. New engines wait as long. If
    the database fails for `GIVE_UP_S`, the cluster continues without the history, and clients
    learn which of their tasks are lost.
    """

    def __init__(
        self,
        tasks: Tasks,
        sessions: Sessions,
        membership: Membership,
        rejoining: Rejoining,
        recording: Recording,
    ) -> None:
        self.is_over = True
        self._tasks = tasks
        self._sessions = sessions
        self._membership = membership
        self._rejoining = rejoining
        self._recording = recording
        self._functions: dict[Digest, Definition] = {}
        self._after = 0
        self._count = 0
        self._has_begun = False
        self._is_holding = False  # no task runs yet, because clients may return
        self._knows_engines = False
        self._ask_again_s = float("inf")
        self._give_up_s = float("inf")
        self._wait_until_s: float | None = None

    def begin(self, now_s: float) -> None:
        """Start to read the unfinished tasks from the history, after a controller restart.

        Call this before the controller's event loop.
        """
        self.is_over = False
        self._membership.is_closed = self._membership.holds_newcomers = True
        self._rejoining.begin()
        self._recording.spilled.load()
        self._give_up_s = now_s + GIVE_UP_S
        self._ask(now_s)

    def _ask(self, now_s: float) -> None:
        self._ask_again_s = float("inf")
        if not self._recording.inquire("restore", {"after": self._after}, self._take):
            self._end(now_s)

    def _take(self, reply: Reply, buffers: Sequence[Buffer], now_s: float) -> None:
        if self.is_over:
            return
        if reply.error is not None:
            logger.error("! the time before cannot be read: %s", reply.error.evalue)
            self._ask_again_s = now_s + ASK_AGAIN_S
            return
        data = content_of(reply, buffers)
        page = msgspec.msgpack.decode(data, type=Restored)
        if not self._has_begun:
            self._begin_with(page, now_s)
        for function in page.functions:
            known = Definition(function.name, function.data, function.frames)
            self._functions[function.digest] = known
        for task in page.tasks:
            if task.client not in self._sessions.by_id:
                self._sessions.expect_client(task.client)
            definition = self._functions.get(task.digest)
            if task.items is not None and task.is_whole and definition is not None:
                self._tasks.restore_slice(task, definition, now_s)
                self._count += len(task.items)
                continue
            for each in task.singles():
                self._restore(each, definition, now_s)
        self._after = page.next
        if page.next:
            self._ask(now_s)
        else:
            self._end(now_s)

    def _restore(self, task: RestoredTask, definition: Definition | None, now_s: float) -> None:
        if self._rejoining.keeps_behind(task, definition):
            return
        if self._tasks.restore(task, definition, now_s):
            self._count += 1
        else:  # the client has the missing parts, and sends them again if it returns
            self._rejoining.await_task(task)

    def _begin_with(self, page: Restored, now_s: float) -> None:
        self._has_begun = True
        # Without any, the first ones may not have been recorded yet. Give all some time.
        self._knows_engines = bool(page.engines)
        self._sessions.skip_engine_ids(page.engine_count)
        self._tasks.handle(RecoveryBegan(page.engines), SessionId(""), now_s)
        for engine in page.engines:
            self._sessions.expect_engine(engine)

    def _end(self, now_s: float) -> None:
        self.is_over = True
        self._functions.clear()
        self._recording.spilled.loaded()
        logger.info("= restored %d tasks that have not ended", self._count)
        if not self._has_begun:
            self._begin_with(Restored([], [], 0), now_s)
        for session in self._sessions.by_id.values():
            if session.is_returning:  # no peer could return until now
                self._membership.expect(session, now_s)
        self._rejoining.expect(now_s)
        self._tasks.handle(RecoveryLoaded(), SessionId(""), now_s)
        self._is_holding = True
        self._wait_until_s = now_s + REPORT_WAIT_S
        self._membership.open(now_s)

    def next_deadline_s(self) -> float | None:
        """Return when to ask the history again, or to stop waiting for peers; None if never."""
        if self.is_over:
            return self._wait_until_s
        return min(self._ask_again_s, self._give_up_s)

    def check_timers(self, now_s: float) -> None:
        """Do the timed steps of loading the history after a controller restart."""
        if self._wait_until_s is not None:
            self._wait_for_peers(now_s, self._wait_until_s)
        if self.is_over:
            return
        if self._recording.is_healthy:
            self._give_up_s = now_s + GIVE_UP_S
        if now_s >= self._give_up_s:
            logger.error("! goes on without the time before: it cannot be read")
            self._end(now_s)
        elif now_s >= self._ask_again_s:
            self._ask(now_s)

    def _wait_for_peers(self, now_s: float, until_s: float) -> None:
        is_due = now_s >= until_s
        # One that has returned has its own grace period, and may have any task.
        is_over = is_due and not self._sessions.has_unexpected_returns()
        if self._is_holding and (is_over or self._have_all_reported()):
            self._is_holding = False
            self._tasks.handle(RecoveryMayEnd(), SessionId(""), now_s)
        if is_due:
            self._wait_until_s = now_s + POLL_PERIOD_S if self._is_holding else None
            self._membership.holds_newcomers = False
            self._membership.open(now_s)

    def _have_all_reported(self) -> bool:
        clients = self._sessions.of_role("client")
        return (
            self._knows_engines
            and not any(client.is_returning for client in clients)
            and self._sessions.have_supervisors_reported(self._membership.newcomers)
        )
