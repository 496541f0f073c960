"""Peers that join and leave, broken connections, and how long to wait for a peer.

An engine says in its hello whether it has a supervisor, because the supervisor may join later.
Only a supervisor knows why an engine died and whether a replacement follows, so the controller
waits for its report.
"""

from __future__ import annotations

import enum
import logging
import math
import zlib
from collections.abc import Callable
from functools import partial

import msgspec

from parallelz.controller.history.recording import Recording
from parallelz.controller.links.sessions import Link, Session, Sessions
from parallelz.controller.links.throttled_log import ThrottledLog
from parallelz.controller.options import USUAL_LIMITS, ControllerLimits
from parallelz.controller.pauses import Pauses
from parallelz.controller.requests import Requests
from parallelz.controller.tasks import Tasks
from parallelz.ids import SessionId
from parallelz.protocol.envelope import DECODE_ERRORS, Envelope, decode_raw, pack
from parallelz.protocol.messages import (
    EngineDied,
    EngineInfo,
    EngineReturned,
    Goodbye,
    Hello,
    Notice,
    PeerInfo,
    Refused,
    SayHello,
    Welcome,
)
from parallelz.safe_strings import printable
from parallelz.scheduler.events import ClientForgotten, EngineArrived, EngineReachability
from parallelz.system.files.descriptors import LIMIT_ADVICE, open_files_max
from parallelz.system.output.last_words import quote_of_rank
from parallelz.system.processes.job_control import advice_for_stopped
from parallelz.system.processes.pids import state_of
from parallelz.system.processes.shell_scripts import setup_failures
from parallelz.transport.host_router import MessageRouter
from parallelz.transport.sockets import host_id
from parallelz.transport.zmq_server import Arrival, Line

logger = logging.getLogger(__name__)

SUPERVISOR_GRACE_S = 5.0
"""How long to wait for a supervisor to report why its engine died and what had started there.

It reports within milliseconds, or seconds if the host is overloaded. Without its report, all
tasks placed on the engine count as started.
"""
CONNECTED_SUPERVISOR_GRACE_S = 30.0  # the wait ends sooner if the supervisor is lost

STOPPED_FACTOR = 4  # times the grace of an absent peer, because it may be resumed

PAUSED_PERIOD_S = 5.0  # between two decisions on whether to keep a paused peer
CHECK_PERIOD_S = 0.1  # a process may still exist when its connection breaks
ENDED = "its process has ended"
HELD_COUNT_MAX = 100_000
RESERVED_FILES_COUNT = 100  # that engines leave to clients and to the controller itself
STRANGERS_COUNT = 100  # connections whose peers have not said hello yet

_decode_greeting = msgspec.msgpack.Decoder(Envelope[Hello]).decode


class Verdict(enum.Enum):
    """What the controller finds out about a peer's process after its connection broke.

    It decides how long to wait for the peer: a dead one is dropped soon, and a stopped one gets
    extra time. `AWAY` means that it seems to run or is on another host, so it may reconnect.
    """

    DEAD = "dead"
    STOPPED = "stopped by a signal"
    TRACED = "held by a debugger"
    AWAY = "away"


def judge(peer: PeerInfo, host_id: str) -> Verdict:
    """Return whether a disconnected peer's process is dead, stopped, traced or only away.

    `host_id` is that of the controller's host; a process on another host cannot be inspected,
    and is always `AWAY`.

    libzmq answers heartbeats in a thread of its own. So a connection breaks if the process has
    ended or is stopped, or if the network fails, but not if user code holds the GIL.
    """
    if peer.host_id != host_id or peer.pid <= 0:
        return Verdict.AWAY
    verdicts = {"ended": Verdict.DEAD, "stopped": Verdict.STOPPED, "traced": Verdict.TRACED}
    return verdicts.get(state_of(peer.pid), Verdict.AWAY)


class Membership:
    """Admits peers, finds out why a connection broke, and drops peers that do not return.

    Parameters
    ----------
    judge_peer
        Returns the state of a peer whose connection broke.

    Attributes
    ----------
    is_closed
        While the history is being restored, only the recorder is admitted; others wait.
    holds_newcomers
        New engines wait until the engines from before the restart have had time to return,
        because the history may not know all ids that are in use.
    newcomers
        Peers that wait and have never been admitted by any controller.
    broken_lines
        Broken connections that may have unread messages: by routing id, the count of arrivals
        when they last delivered one. While there are any, call `note_arrival`.
    before_forgetting
        Called before the scheduler forgets a client, with its id and the time.
    after_loss
        Called when the scheduler has handled the loss of an engine, which is yet to be
        recorded.
    """

    def __init__(
        self,
        router: MessageRouter,
        sessions: Sessions,
        tasks: Tasks,
        requests: Requests,
        recording: Recording,
        judge_peer: Callable[[PeerInfo, str], Verdict],
        throttled_log: ThrottledLog,
        limits: ControllerLimits = USUAL_LIMITS,
    ) -> None:
        self.limits = limits
        self.pauses = Pauses(sessions, tasks, recording, limits)
        self.is_closed = False
        self.holds_newcomers = False
        self.newcomers: set[SessionId] = set()
        self.before_forgetting: Callable[[SessionId, float], None] = lambda client, now_s: None
        self.after_loss: Callable[[Session, EngineDied], None] = lambda engine, death: None
        self._router = router
        self._sessions = sessions
        self._tasks = tasks
        self._requests = requests
        self._recording = recording
        self._judge = judge_peer
        self._throttled_log = throttled_log
        self._host_id = host_id()
        self._check_s = 0.0
        self._suspects: dict[str, tuple[float, str, Session]] = {}
        self._broken_fds: set[int] = set()  # connections that broke in this turn
        self.broken_lines: dict[bytes, int] = {}
        self._arrival_count = 0
        self._held: dict[bytes, Arrival] = {}  # hellos that have to wait
        self._recorded: list[Session] = []  # engines that may get their first tasks

    # -- coming ----------------------------------------------------------------------------

    def greet_stranger(self, arrival: Arrival, now_s: float) -> None:
        """Handle a message that has arrived on a connection without a known peer.

        A valid message other than a hello comes from a peer that believes it is still admitted,
        as after a restart, so it is asked to say hello again.
        """
        try:
            envelope = _decode_greeting(arrival.first)
        except DECODE_ERRORS as error:
            try:
                decode_raw(arrival.first)
            except DECODE_ERRORS:
                self._throttled_log.log(now_s, "dropped a message of a stranger: %s", error)
                return
            self._router.send(arrival.routing_id, [pack(0, 0, [SayHello()])])
            return
        for hello in envelope.messages[:1]:
            self.greet(hello, arrival, now_s)

    def open(self, now_s: float) -> None:
        """Handle the connection requests that were put off while the history was restored.

        New engines are put off again as long as `holds_newcomers` is set.
        """
        self.is_closed = False
        held, self._held = self._held, {}
        self.newcomers.clear()
        for arrival in held.values():
            self.greet_stranger(arrival, now_s)

    def greet(self, hello: Hello, arrival: Arrival, now_s: float) -> None:
        """Answer the `hello` with which a process asks to join the cluster or to reconnect."""
        self._note_breaks()  # the system reuses file descriptors of broken connections
        line = self._router.line_of(arrival)
        objection = self._refusal_reason(hello, line)
        if objection:
            who = hello.role, hello.peer.pid, hello.peer.host, objection
            self._throttled_log.log(now_s, "refused a %s (pid %d on %s): %s", *who)
            self._router.send(arrival.routing_id, [pack(0, 0, [Refused(objection)])])
            return
        self._router.admit(line)
        if line.fd in self._broken_fds:
            # It broke, or it reuses the descriptor of one that did. A living peer will answer.
            self._router.send(arrival.routing_id, [pack(0, 0, [SayHello()])])
            return
        if self._must_wait(hello):
            self._hold(hello, arrival)
            return
        link = self._sessions.link_of(hello)
        session = link.session
        # A repeated hello may arrive late, after other messages on the same connection.
        is_known = (
            link.routing_id == arrival.routing_id
            and link.receiver.received > link.receiver.start
        )
        is_resumed = is_known or hello.controller_id == session.controller_id
        start = _start_of(session.controller_id)
        welcome = Welcome(
            session.controller_id,
            link.receiver.received if is_resumed else start,
            session.engine_id,
            self._engines() if hello.role == "client" else [],
            self.limits.peer_bytes_max,
            self._sessions.engines_by_packages() if hello.role == "client" else {},
        )
        if not self._router.send(arrival.routing_id, [pack(0, 0, [welcome])]):
            if link.routing_id is None:  # it broke meanwhile, which is reported only once
                self._suspect(session, now_s)
            return
        self._sessions.attach(link, arrival.routing_id, line.fd)
        if not (session.is_returning and session.role == "engine"):
            # Otherwise it must first report what it had started.
            self._suspects.pop(session.id, None)
        if hello.role == "recorder":
            self._recording.attach(link)
        self._resume_link(link, hello, arrival, is_resumed=is_resumed)
        joined = all(other.routing_id is not None for other in session.links)
        if session.engine is not None and joined and not session.is_returning:
            self.join(session, now_s)

    def _hold(self, hello: Hello, arrival: Arrival) -> None:
        """Keep a peer's request to join (`hello`) until `open` is called, after a restart."""
        if len(self._held) < HELD_COUNT_MAX:
            self._held[arrival.routing_id] = arrival
        if hello.link == "bulk" and not hello.controller_id:  # tasks would come there
            self.newcomers.add(hello.session_id)

    def _must_wait(self, hello: Hello) -> bool:
        if self.holds_newcomers and hello.role == "engine":
            is_new = hello.session_id not in self._sessions.by_id and not hello.controller_id
            return self.is_closed or is_new
        return self.is_closed and hello.role != "recorder"

    def _refusal_reason(self, hello: Hello, line: Line) -> str:
        objection = self._sessions.refusal_reason(hello, line)
        is_recorder = objection is None and hello.role == "recorder"
        if is_recorder and not self._recording.is_ours(hello.peer.pid):
            return "it is the recorder of a controller that is gone"
        if objection is None and hello.role == "engine" and not self._has_files_for(hello):
            return (
                f"the controller may open only {open_files_max()} files, which is enough for"
                f" the {len(self._sessions.by_engine)} engines that it has. For more engines,"
                f" {LIMIT_ADVICE} on its host"
            )
        return objection or ""

    def _has_files_for(self, hello: Hello) -> bool:
        """Return whether the controller can afford the descriptors of an engine.

        Each peer takes two connections, and on this host a descriptor of its process.
        """
        sessions = self._sessions.by_id
        left_count = open_files_max() - RESERVED_FILES_COUNT
        if (
            hello.controller_id
            or hello.session_id in sessions
            or 3 * len(sessions) < left_count
        ):
            return True
        near_count = sum(each.peer.host_id == self._host_id for each in sessions.values())
        return 2 * len(sessions) + near_count < left_count

    def _engines(self) -> list[EngineInfo]:
        """Return the engines that are present or expected to return."""
        return [
            session.engine
            for session in self._sessions.by_engine.values()
            if session.engine is not None
            and (session.has_joined or session.is_expected)
            and not session.is_dismissed
        ]

    def _resume_link(
        self, link: Link, hello: Hello, arrival: Arrival, *, is_resumed: bool
    ) -> None:
        if is_resumed:
            link.receiver.repeat_ack()
            self._sessions.to_ack[link] = None
            again = link.sender.resend(hello.received)
        else:
            link.receiver.restart(_start_of(link.session.controller_id))
            again = link.sender.restart()
        for frames in again:
            self._router.send(arrival.routing_id, frames)
        link.mark_dirty()
        if hello.link == "control":  # one line per peer, although it has two links
            logger.info("= %r has connected", link.session)
            if hello.role == "client" and not hello.controller_id and (why := setup_failures()):
                advice = "Mend that line, or append `|| true` if it does not matter"
                link.put(Notice(f"the controller runs although {why}\n{advice}"))

    def join(
        self, session: Session, now_s: float, report: EngineReturned | None = None
    ) -> None:
        """Tell the scheduler that an engine has joined or is reachable again.

        The engine gets no task until the history knows it, because the next controller must ask
        it what it has started. Only the first engines of a cluster do not wait for the
        recorder. An engine that returns after a restart has a `report` of the tasks that it has
        started; it joins at once, so that the scheduler can handle these.
        """
        self._suspects.pop(session.id, None)
        if session.engine is None:
            return
        session.is_recorded = session.is_recorded or not self._recording.has_begun
        if not session.is_recorded:
            self._recording.engine_changed(session.engine, "")
            self._recording.when_recorded(partial(self._recorded.append, session))
            if report is None and not session.has_joined:
                return
        if not session.has_joined:
            session.has_joined = True
            self._tasks.data.expect_depot(session)
            left_s = (session.engine.peer.job_end_s or math.inf) - self._recording.unix_time_s()
            actors = () if report is None else tuple(report.actors)
            arrived = EngineArrived(session.engine, session.site, left_s, actors)
            self._tasks.handle(arrived, session.id, now_s, places=False)
        reachable = EngineReachability(session.id, is_reachable=session.is_recorded)
        self._tasks.handle(reachable, session.id, now_s)

    # -- going -----------------------------------------------------------------------------

    def begin_turn(self, *, has_breaks: bool) -> None:
        """Note which connections have broken, at the start of a turn of the controller's loop.

        A broken connection may have delivered many unread messages, such as the last
        submissions of a client that has left. They are handled first.

        `has_breaks` says whether the socket has reported any. They are dropped only later, by
        `drop_broken_lines`.
        """
        self._broken_fds.clear()
        if has_breaks:
            self._note_breaks()

    def _note_breaks(self) -> None:
        for fd in self._router.broken_fds():
            self._broken_fds.add(fd)
            link = self._sessions.release_fd(fd)
            if link is not None and link.routing_id is not None:
                self.broken_lines[link.routing_id] = self._arrival_count

    def note_arrival(self, routing_id: bytes) -> None:
        """Note that a message has arrived on the connection `routing_id`."""
        self._arrival_count += 1
        if routing_id in self.broken_lines:
            self.broken_lines[routing_id] = self._arrival_count

    def drop_broken_lines(self, now_s: float) -> None:
        """Drop broken connections whose messages have all been read.

        Dropping one earlier would lose messages, such as the last submissions of a client that
        has exited.
        """
        if not self.broken_lines:
            return
        # libzmq reads connections in turn: one that is silent for a whole round is empty.
        has_more = self._router.has_arrivals()
        round_length = 2 * len(self._sessions.routes) + STRANGERS_COUNT
        for routing_id, last_arrival in list(self.broken_lines.items()):
            if has_more and self._arrival_count - last_arrival < round_length:
                continue
            del self.broken_lines[routing_id]
            link = self._sessions.routes.get(routing_id)
            if link is not None:  # otherwise its peer is gone or has reconnected
                self._sessions.cut(link)
                self._suspect(link.session, now_s)

    def _suspect(self, session: Session, now_s: float) -> None:
        """Check the process of a peer whose connection broke, and set when to give it up."""
        verdict = self._judge(session.peer, self._host_id)
        logger.info("= a connection to %r broke: it is %s", session, verdict.value)
        session.is_stopped = verdict in (Verdict.STOPPED, Verdict.TRACED)
        pid, host = session.peer.pid, session.peer.host
        if session.has_joined:
            trouble = ""
            if session.is_stopped and now_s >= session.paused_until_s:
                trouble = (
                    f"(pid {pid} on {host}) is {verdict.value}: its tasks wait until it goes on"
                    f" ({advice_for_stopped(pid)})"
                )
            touch = EngineReachability(session.id, is_reachable=False, trouble=trouble)
            self._tasks.handle(touch, session.id, now_s)
        is_heard = any(link.routing_id is not None for link in session.links)
        if is_heard and verdict is Verdict.AWAY:
            return  # an engine connects `bulk` again only after the task that it runs
        is_client = session.role == "client"
        grace_s = self.limits.client_grace_s if is_client else self.limits.away_grace_s
        cause = f"{host} has been unreachable for {grace_s:g} s: no sign of life from it"
        if verdict is Verdict.DEAD:
            grace_s, cause = self._report_wait_s(session), ENDED
        elif session.is_stopped and not is_client:
            grace_s *= STOPPED_FACTOR
            cause = f"it has been {verdict.value} for {grace_s:g} s"
        if session.id not in self._suspects:
            self._suspects[session.id] = (now_s + grace_s, cause, session)
            session.silent_since_s = now_s
            if is_client and verdict is Verdict.STOPPED:
                self.pauses.note_stopped_client(session, now_s)

    def _report_wait_s(self, dead: Session) -> float:
        """Return how long to wait for a supervisor to report why a peer has died."""
        if not dead.is_supervised:
            return 0.0
        supervisor = self._sessions.supervisor_of(dead)
        is_connected = supervisor is not None and supervisor.control.routing_id is not None
        return CONNECTED_SUPERVISOR_GRACE_S if is_connected else SUPERVISOR_GRACE_S

    def _is_running_again(self, session: Session) -> bool:
        """Return whether a peer that was stopped, as by Ctrl-Z, is now in any other state.

        It may run again, be held by a debugger, or have exited.
        """
        return session.is_stopped and (
            self._judge(session.peer, self._host_id) is not Verdict.STOPPED
        )

    def expect(self, session: Session, now_s: float) -> None:
        """Start waiting for a peer to return after a restart of the controller.

        It is dropped if it has not reconnected when its grace period is over.
        """
        cause = "it did not come back after the restart"
        if session.role == "client":
            grace_s = self.limits.client_grace_s
        elif self._judge(session.peer, self._host_id) is Verdict.DEAD:
            grace_s, cause = SUPERVISOR_GRACE_S, ENDED
        else:
            grace_s = self.limits.away_grace_s
        self._suspects[session.id] = (now_s + grace_s, cause, session)

    def _give_up(self, session: Session, cause: str, now_s: float) -> None:
        """Drop a peer whose grace period is over, although its process may still be running.

        The tasks of an engine are retried or fail with `cause`. Any peer but the recorder may
        join again later; if it still has a connection, it is asked to say hello again.
        """
        routes = [link.routing_id for link in session.links if link.routing_id is not None]
        if session.role == "recorder":
            self._recording.give_up(session.peer.pid)
        if session.role == "engine":
            death = EngineDied(session.id, _with_last_words(cause, session.peer))
            self.lose(session, death, now_s, may_return=True)
        else:
            self._forget(session, cause, now_s, may_return=session.role != "recorder")
        for routing_id in routes:
            self._router.send(routing_id, [pack(0, 0, [SayHello()])])

    def handle_goodbye(self, session: Session, goodbye: Goodbye, now_s: float) -> None:
        """Remove a peer that has announced its exit; for an engine, handle that as a loss."""
        was_told = session.is_dismissed and not session.is_leaving
        supervisor = self._sessions.supervisor_of(session) if was_told else None
        if supervisor is not None and supervisor.control.routing_id is not None:
            return  # the supervisor reports the end of the process
        if session.role == "engine":
            death = EngineDied(
                session.id,
                goodbye.reason,
                goodbye.started_count,
                is_terminated=goodbye.is_terminated,
            )
            self.lose(session, death, now_s)
        elif session.role != "recorder":
            self._forget(session, goodbye.reason, now_s)

    def lose(
        self, session: Session, death: EngineDied, now_s: float, *, may_return: bool = False
    ) -> None:
        """Drop an engine that has died or is given up, and have its tasks retried or failed.

        With `may_return`, it is admitted again if it reconnects.
        """
        logger.warning("! lost %r: %s", session, death.cause)
        self._suspects.pop(session.id, None)
        self._tasks.handle(death, session.id, now_s)
        self._requests.engine_is_gone(session.engine_id)
        self.after_loss(session, death)
        self._sessions.forget(session, death.cause, may_return=may_return)

    def _forget(
        self, session: Session, reason: str, now_s: float, *, may_return: bool = False
    ) -> None:
        logger.info("= %r is gone: %s", session, reason)
        self._suspects.pop(session.id, None)
        self._sessions.forget(session, reason, may_return=may_return)
        is_final = reason == ENDED or not may_return
        self._tasks.data.transfers.part(session, reason, is_final=is_final)
        if session.role == "client":
            self._requests.client_is_gone(session)
            self._recording.client_is_gone(session.bulk)
            self._keep_arguments(session)
            self.before_forgetting(session.id, now_s)
            self._tasks.handle(ClientForgotten(session.id), session.id, now_s)
        if session.role == "supervisor":
            self._stop_waiting_for(session, now_s)

    def _keep_arguments(self, client: Session) -> None:
        """Write the large arguments of a departed client's unfinished tasks to the disk.

        The history lacks them, and the client cannot send them again, so these tasks would
        otherwise be lost if the controller restarts. Other users are warned if that fails.
        """

        def tell(complaint: str) -> None:
            if complaint:
                self._recording.notify(
                    f"{client!r} has left unfinished tasks with large arguments, some of which"
                    f" would be lost with the controller: {complaint}"
                )

        self._tasks.keep_arguments(client.id, tell)

    def _stop_waiting_for(self, supervisor: Session, now_s: float) -> None:
        """Stop waiting for the reports of a lost supervisor about its dead engines."""
        for session_id in supervisor.children:
            child = self._sessions.by_id.get(session_id)
            if child is not None:
                child.is_supervised = False
            suspect = self._suspects.get(session_id)
            if suspect is not None and suspect[1] == ENDED:
                self._suspects[session_id] = (min(suspect[0], now_s), ENDED, suspect[2])

    # -- time ------------------------------------------------------------------------------

    def next_deadline_s(self) -> float | None:
        """Return when `check_timers` must next be called; None if it need not."""
        if self._recorded:
            return 0.0  # now
        if not self._suspects:
            return None
        return min(self._check_s, *[give_up_s for give_up_s, _, _ in self._suspects.values()])

    def check_timers(self, now_s: float) -> None:
        """Drop peers whose grace period is over or whose process has ended.

        Peers that are only paused get more time. This also lets new engines take tasks once the
        history has recorded them.
        """
        while self._recorded:
            session = self._recorded.pop(0)
            session.is_recorded = True
            is_connected = all(link.routing_id is not None for link in session.links)
            if is_connected and not session.is_returning:
                self.join(session, now_s)
        if self._suspects and now_s >= self._check_s:
            self._check_s = now_s + CHECK_PERIOD_S
            self._check_suspects(now_s)
        for give_up_s, cause, session in list(self._suspects.values()):
            if give_up_s > now_s or session.id not in self._suspects:
                continue
            if self._is_running_again(session):
                del self._suspects[session.id]
                self._suspect(session, now_s)  # restart the clock for its new state
            elif cause != ENDED and self.pauses.keeps(session, now_s):
                self._suspects[session.id] = (now_s + PAUSED_PERIOD_S, cause, session)
            else:
                self._give_up(session, cause, now_s)

    def _check_suspects(self, now_s: float) -> None:
        for _, cause, session in list(self._suspects.values()):
            is_known = session.secret is not None or session.role == "engine"
            if session.role == "recorder" or cause == ENDED or not is_known:
                continue
            if self._judge(session.peer, self._host_id) is Verdict.DEAD:
                del self._suspects[session.id]
                if session.is_expected and not session.has_joined:
                    self.expect(session, now_s)
                else:
                    self._suspect(session, now_s)


def _with_last_words(cause: str, peer: PeerInfo) -> str:
    """Add the rank and its last output to the `cause` of an MPI engine's loss.

    No supervisor reports on such an engine.
    """
    if not peer.mpi_program:
        return cause
    cause += f". It was MPI rank {peer.mpi_rank}, and all ranks end together."
    quoted = quote_of_rank(peer.output_prefix) if peer.output_prefix else ""
    return f"{cause}\n{printable(quoted)}" if quoted else cause


def _start_of(controller_id: str) -> int:
    """Return the number from which the controller with this id counts envelopes.

    It differs between controllers, so that envelopes for an earlier one are not accepted.
    """
    return zlib.crc32(controller_id.encode())
