"""All connections of a controller: Unix sockets on its own host, and ZeroMQ for others."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterable, Iterator, Sequence

from parallelz.protocol.buffers import WireFrame
from parallelz.protocol.envelope import piece_count_of
from parallelz.system.sockets import READABLE, new_event_queue, yield_core
from parallelz.transport.security import ClusterSecrets
from parallelz.transport.sockets import Waker
from parallelz.transport.unix import STOPPED_CHECKS_COUNT, unix_socket_path
from parallelz.transport.unix_server import UnixServer
from parallelz.transport.zmq_server import Arrival, Line, Router

EVENTS_MAX = 256  # per poll
SPIN_S = 0.0005  # longer than a short task or the turnaround of a client
SPIN_WASTE_MAX = 0.05  # of the time, for spinning in vain
SPIN_SPAN_S = 0.1  # over which that is averaged


def open_router(secrets: ClusterSecrets) -> MessageRouter:
    """Listen at a controller's addresses; return the object that talks to its peers.

    Raises
    ------
    ClusterError
        An address cannot be bound.
    """
    return HostRouter(secrets) if secrets.has_plain_socket else Router(secrets)


class HostRouter:
    """The controller's end of all its connections, behind one interface to send and receive.

    Peers on the controller's host can connect through a Unix socket. Others connect through
    ZeroMQ, which a `Router` serves. Both listen from the start, but `receive` skips the
    `Router` until it has had traffic, so that a local cluster loses no time on it.

    Attributes
    ----------
    may_spin
        Whether `poll` may stay awake for a moment, because a message is likely to come at once
        and no engine needs the core. That takes a tenth off a round trip.

    Raises
    ------
    ClusterError
        An address cannot be bound.
    """

    def __init__(self, secrets: ClusterSecrets) -> None:
        self._epoll = new_event_queue()
        self._check_period_s = secrets.heartbeat.timeout_s / STOPPED_CHECKS_COUNT
        self._check_s = 0.0
        self._waker: Waker | None = None
        self._zmq = Router(secrets)
        self._is_zmq_used = self._zmq.has_news()
        self._is_zmq_first = False
        self._is_busy = False  # the last poll found more than one event
        self.may_spin = False
        self._spin_from_s = 0.0
        for fd in self._zmq.fds():
            self._epoll.register(fd, READABLE)
        try:
            self._unix = UnixServer(unix_socket_path(secrets.bind_urls[0]), self._epoll)
        except BaseException:
            self._zmq.close(0)
            self._epoll.close()
            raise

    def receive(self, count_max: int) -> Iterable[Arrival]:
        """Yield the messages that peers have sent to the controller, without waiting."""
        if not self._is_zmq_used:
            return self._unix.read_lone() or self._receive_unix(count_max)
        # Each kind has half of the turn and is first every other time, so that none starves.
        self._is_zmq_first = not self._is_zmq_first
        half = (count_max + 1) // 2
        both = (self._receive_unix(half), self._zmq.receive(half))
        return itertools.chain(*(reversed(both) if self._is_zmq_first else both))

    def _receive_unix(self, count_max: int) -> Iterator[Arrival]:
        plain = self._unix
        arrived = plain.arrived
        while count_max > 0:
            if arrived:
                arrival = arrived.popleft()
                yield arrival
                count_max -= 1 + piece_count_of(arrival.buffers) if arrival.buffers else 1
            elif plain.ready:
                plain.read_next()
            else:
                return

    def line_of(self, arrival: Arrival) -> Line:
        """Return the connection on which a message came, and the role whose key it used."""
        if arrival.frame is not None:
            return self._zmq.line_of(arrival)
        line = self._unix.by_id.get(arrival.routing_id)
        return Line(-1 if line is None else line.number, "")

    def send(self, routing_id: bytes, frames: Sequence[WireFrame]) -> bool:
        """Send a message from the controller to a peer, by Unix socket or ZeroMQ.

        This never waits, so a slow peer cannot stall the controller. Return whether the
        connection still exists.
        """
        line = self._unix.by_id.get(routing_id)
        if line is not None:
            return self._unix.send(line, frames)
        return self._is_zmq_used and self._zmq.send(routing_id, frames)

    def has_arrivals(self) -> bool:
        """Return whether more messages from peers could be received without waiting.

        While messages arrive singly, this skips the system call that would look for new ones,
        because it takes as long as starting the next turn of the controller's loop.
        """
        plain = self._unix
        if plain.arrived or plain.ready:
            return True
        if self._is_busy:
            plain.take_events(self._epoll.poll(0, EVENTS_MAX))  # `poll` sees the others again
            if plain.ready:
                return True
        return self._is_zmq_used and self._zmq.has_arrivals()

    def is_streaming(self) -> bool:
        """Whether a large message on a Unix socket is only partly received or sent.

        The controller must not pause then, because that would slow the transfer down.
        """
        return self._unix.is_streaming()

    def broken_fds(self) -> list[int]:
        """Return the ids (`Line.fd`) of the connections that broke since the last call.

        A Unix connection is reported only after its last messages have been received.
        """
        broken: list[int] = []
        if self._unix.broken and not self._unix.arrived:  # first their last messages
            broken, self._unix.broken = self._unix.broken, []
        return broken + self._zmq.broken_fds() if self._is_zmq_used else broken

    def admit(self, line: Line) -> None:
        """Record that the peer on this connection has authenticated."""
        if line.fd < 0:
            self._unix.admit(line.fd)
        else:
            self._zmq.admit(line)

    def watch(self, waker: Waker) -> None:
        """Make `poll` also return when another thread or a signal handler wakes `waker`."""
        self._waker = waker
        self._epoll.register(waker.fileno(), READABLE)

    def poll(self, timeout_s: float) -> bool:
        """Wait for a message, a broken connection or a wake-up.

        Return True if a connection may have broken; `broken_fds` then says which.
        """
        plain = self._unix
        now_s = time.monotonic()
        if now_s >= self._check_s:
            self._check_s = now_s + self._check_period_s
            plain.check_stopped()
        if now_s + timeout_s > self._check_s:
            timeout_s = self._check_s - now_s
        if self._is_zmq_used:
            timeout_s = self._zmq.limit_strangers(timeout_s)
            if self._zmq.has_news():
                timeout_s = 0.0
        if plain.ready or plain.arrived or plain.broken:
            timeout_s = 0.0
        spins = self.may_spin and timeout_s > SPIN_S and now_s >= self._spin_from_s
        events = self._spin(now_s) if spins else self._epoll.poll(timeout_s, EVENTS_MAX)
        self._is_busy = len(events) > 1
        for fd in plain.take_events(events):
            if self._waker is not None and fd == self._waker.fileno():
                self._waker.drain()
            else:
                self._is_zmq_used = True
        return self._is_zmq_used or bool(plain.broken)

    def _spin(self, began_s: float) -> list[tuple[int, int]]:
        """Poll without sleeping for up to `SPIN_S`, and return the events that were found.

        If that often finds nothing, later polls sleep instead for a while.
        """
        while not (events := self._epoll.poll(0, EVENTS_MAX)):
            yield_core()  # the peer may be waiting for this core
            if (took_s := time.monotonic() - began_s) > SPIN_S:
                since_s = max(self._spin_from_s, began_s - SPIN_SPAN_S)
                self._spin_from_s = since_s + took_s / SPIN_WASTE_MAX
                break
        return events

    def close(self, linger_s: float) -> None:
        """Close all sockets, after at most `linger_s` for messages that are still leaving."""
        self._unix.close(linger_s)
        self._zmq.close(linger_s)
        self._epoll.close()


MessageRouter = HostRouter | Router
