"""The controller's end of all Unix sockets: their peers, and the messages that have arrived."""

from __future__ import annotations

import contextlib
import logging
import os
import time
from collections import deque
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from parallelz.errors import ClusterError
from parallelz.protocol.buffers import WireFrame
from parallelz.protocol.messages import LinkName
from parallelz.system.calls import open_pidfd
from parallelz.system.files.privacy import user_tag
from parallelz.system.processes.pids import is_halted
from parallelz.system.sockets import READABLE, WRITABLE, EventQueue, new_unix_socket
from parallelz.transport.strangers import COUNT_MAX
from parallelz.transport.stream import Stream, new_buffer
from parallelz.transport.unix import STOPPED_CHECKS_COUNT
from parallelz.transport.zmq_server import BACKLOG_LENGTH, Arrival

logger = logging.getLogger(__name__)

STRANGER_BYTES_MAX = 1024 * 1024  # of a message, before its sender has shown a token
ANSWERS_MAX = 1000  # to such a process, if it does not read them

READS_MAX = 64
"""How often to read a connection that another one must not overtake.

That is more than the kernel buffers for one sender.
"""

LINK_NAMES: dict[bytes, LinkName] = {b"bulk": "bulk", b"control": "control"}


class UnixPeer(msgspec.Struct, eq=False):
    """A local process that is connected to the controller through Unix sockets.

    The controller watches the process itself to notice that it has died or is frozen, because a
    connection stays open while a forked child has inherited it.

    Attributes
    ----------
    fd
        Becomes readable when the process has ended; -1: it had ended before.
    stopped_count
        Checks in a row that found it stopped.
    """

    pid: int
    fd: int = -1
    lines: list[UnixConnection] = []
    stopped_count: int = 0


class UnixConnection(msgspec.Struct, eq=False):
    """The controller's end of one connection from a local peer through a Unix socket.

    Attributes
    ----------
    number
        Identifies it in reports of broken connections. It is negative, so that it differs from
        the file descriptors that identify ZeroMQ's connections, and is never used again.
    link
        ``"bulk"`` or ``"control"``, as the peer's first message says; until then "".
    is_ending
        It will be closed once its remaining messages have been read.
    is_full
        The kernel did not accept all bytes for it; the epoll reports when there is room.
    """

    stream: Stream
    peer: UnixPeer
    number: int
    routing_id: bytes
    is_ending: bool
    link: LinkName | Literal[""] = ""
    is_full: bool = False


class UnixServer:
    """Listens on a Unix socket, and reads and writes without blocking.

    What a peer sends on its ``control`` link never arrives before what it has sent earlier on
    ``bulk``, although these are two connections.

    Parameters
    ----------
    path
        The path of the socket. A file left by a killed controller is replaced.
    epoll
        Reports what is ready; pass that to `take_events`.

    Attributes
    ----------
    arrived
        Messages that were read, oldest first.
    ready
        Connections to read, in the order in which they became ready.
    broken
        Numbers of the connections that have ended, after their last message.
    by_id
        Connections by routing id.

    Raises
    ------
    ClusterError
        The socket cannot be created.
    """

    def __init__(self, path: str, epoll: EventQueue) -> None:
        self.arrived: deque[Arrival] = deque()
        self.ready: dict[UnixConnection, None] = {}
        self.broken: list[int] = []
        self._epoll = epoll
        self._buffer = new_buffer()
        self._prefix = os.urandom(8)  # peers elsewhere may choose their ids, but not guess this
        self._number = -1
        self._by_fd: dict[int, UnixConnection] = {}
        self.by_id: dict[bytes, UnixConnection] = {}
        self._peers: dict[int, UnixPeer] = {}
        self._peers_by_fd: dict[int, UnixPeer] = {}
        self._strangers: dict[int, UnixConnection] = {}  # by number, the oldest first
        self._streaming: set[UnixConnection] = set()  # at some time since `is_streaming`
        self._listener = new_unix_socket()
        self._listener.settimeout(0)
        try:
            Path(path).unlink(missing_ok=True)
            self._listener.bind(path)
            self._listener.listen(BACKLOG_LENGTH)
        except OSError as error:
            self._listener.close()
            raise ClusterError(f"cannot listen on {path}: {error.strerror}") from error
        epoll.register(self._listener.fileno(), READABLE)

    # -- polling ---------------------------------------------------------------------------

    def take_events(self, events: Iterable[tuple[int, int]]) -> list[int]:
        """Act on the (descriptor, event mask) pairs that the controller's epoll has reported.

        Return the descriptors that are not this server's, such as ZeroMQ's.
        """
        others: list[int] = []
        for fd, event in events:
            line = self._by_fd.get(fd)
            if line is not None:
                if event & WRITABLE:
                    self._send_rest(line)
                if event != WRITABLE:
                    self.ready[line] = None
            elif fd == self._listener.fileno():
                self._accept()
            elif fd in self._peers_by_fd:
                self._end(self._peers_by_fd[fd])
            else:
                others.append(fd)
        return others

    def check_stopped(self) -> None:
        """End the connections of peers that stay frozen, for example after SIGSTOP.

        It also resumes accepting connections, if that was paused for lack of file descriptors.
        """
        self._epoll.modify(self._listener.fileno(), READABLE)
        for peer in list(self._peers.values()):
            peer.stopped_count = peer.stopped_count + 1 if is_halted(peer.pid) else 0
            if peer.stopped_count >= STOPPED_CHECKS_COUNT:
                self._end(peer)

    def _accept(self) -> None:
        try:
            connected, _ = self._listener.accept()
        except BlockingIOError:
            return
        except OSError as error:  # no more files can be opened; the next check tries again
            logger.error("! cannot accept connections now: %s", error)
            self._epoll.modify(self._listener.fileno(), 0)
            return
        stream = Stream(connected, self._buffer, STRANGER_BYTES_MAX)
        pid, user_id = stream.peer()
        if user_id != user_tag():
            logger.warning("! refused a process of another user (pid %d, uid %s)", pid, user_id)
            stream.close()
            return
        try:
            peer = self._peer_of(pid)
        except OSError as error:  # it will try again
            logger.error("! cannot watch the process %d now: %s", pid, error)
            stream.close()
            return
        self._number -= 1
        routing_id = self._prefix + b"%d" % -self._number
        line = UnixConnection(stream, peer, self._number, routing_id, is_ending=peer.fd < 0)
        peer.lines.append(line)
        self._by_fd[stream.fd] = self.by_id[routing_id] = line
        self._strangers[line.number] = line
        self._epoll.register(stream.fd, READABLE)
        if line.is_ending:
            self.ready[line] = None
        if len(self._strangers) > COUNT_MAX:
            self._drop(next(iter(self._strangers.values())))

    def _peer_of(self, pid: int) -> UnixPeer:
        peer = self._peers.get(pid)
        if peer is None:
            peer = UnixPeer(pid)
            with contextlib.suppress(ProcessLookupError):
                peer.fd = open_pidfd(pid)
                self._peers[pid] = self._peers_by_fd[peer.fd] = peer
                self._epoll.register(peer.fd, READABLE)
        return peer

    def _end(self, peer: UnixPeer) -> None:
        """Stop watching a dead or frozen process, and mark its connections for closing.

        Each is closed only when its remaining messages have been read, so that the last results
        of an engine are not lost.
        """
        self._forget(peer)
        for line in peer.lines:
            line.is_ending = True
            self.ready[line] = None

    def _forget(self, peer: UnixPeer) -> None:
        if self._peers.get(peer.pid) is peer:
            del self._peers[peer.pid]
        if peer.fd >= 0:
            del self._peers_by_fd[peer.fd]
            self._epoll.unregister(peer.fd)
            os.close(peer.fd)
            peer.fd = -1

    # -- messages --------------------------------------------------------------------------

    def read_lone(self) -> Sequence[Arrival]:
        """Return the only message that has arrived, or nothing if there may be others.

        This is the fast path for an awaited message. `read_next` reads whatever this leaves.
        """
        if self.arrived or len(self.ready) != 1:
            return ()
        (line,) = self.ready
        if line.link != "bulk" or line.is_ending:
            return ()
        self.ready.clear()
        try:
            messages = line.stream.receive()
        except BlockingIOError:
            return ()
        except OSError:
            self._drop(line)
            return ()
        if not line.stream.reader.is_between:
            self._streaming.add(line)
        if len(messages) == 1:
            return (Arrival(line.routing_id, *messages[0]),)
        for message in messages:
            self.arrived.append(Arrival(line.routing_id, *message))
        return ()

    def read_next(self) -> None:
        """Read the connection that has been ready for longest; put its messages in `arrived`.

        Before a peer's ``control`` connection, its ``bulk`` connection is read, so that a
        control message does not overtake tasks or results that were sent earlier.
        """
        line = next(iter(self.ready))
        del self.ready[line]
        if line.link == "control":
            for other in line.peer.lines[:]:
                reads_count = READS_MAX if other.link == "bulk" else 0
                while reads_count and self._read(other):
                    reads_count -= 1
        self._read(line)

    def _read(self, line: UnixConnection) -> bool:
        """Read once from a peer's connection, and add the complete messages to `arrived`.

        Return whether reading again may bring more. The first message only names the link,
        ``bulk`` or ``control``.
        """
        try:
            messages = line.stream.receive()
        except BlockingIOError:
            if line.is_ending:
                self._drop(line)
            return False
        except OSError:
            self._drop(line)
            return False
        if not line.stream.reader.is_between:
            self._streaming.add(line)
        if line.is_ending:
            self.ready[line] = None
        for first, buffers in messages:
            if line.link:
                self.arrived.append(Arrival(line.routing_id, first, buffers))
            elif first in LINK_NAMES:
                line.link = LINK_NAMES[bytes(first)]
            else:
                self._drop(line)
                return False
        return True

    def is_streaming(self) -> bool:
        """Return whether a message on any Unix connection is only partly read or sent."""
        lines = self._streaming
        self._streaming = {k for k in lines if k.is_full or not k.stream.reader.is_between}
        return bool(self._streaming)

    def _drop(self, line: UnixConnection) -> None:
        del self._by_fd[line.stream.fd], self.by_id[line.routing_id]
        self.ready.pop(line, None)
        self._streaming.discard(line)
        self._strangers.pop(line.number, None)
        self._epoll.unregister(line.stream.fd)
        line.stream.close()
        line.peer.lines.remove(line)
        if not line.peer.lines:
            self._forget(line.peer)
        self.broken.append(line.number)

    def admit(self, number: int) -> None:
        """Lift the size limit for messages on a connection, whose peer has authenticated."""
        line = self._strangers.pop(number, None)
        if line is not None:
            line.stream.reader.bytes_max = None

    def send(self, line: UnixConnection, frames: Sequence[WireFrame]) -> bool:
        """Send a message to the local peer on `line`; return whether it is still connected.

        This never waits, so a slow peer cannot stall the controller. What the socket does not
        accept is queued, and sent when a poll reports room.
        """
        try:
            if line.stream.send(frames):
                return True
        except OSError:
            return False  # its end is read soon
        if not line.is_full:
            line.is_full = True
            self._streaming.add(line)
            self._epoll.modify(line.stream.fd, READABLE | WRITABLE)
        elif line.number in self._strangers and len(line.stream.unsent) > ANSWERS_MAX:
            line.is_ending = True
            self.ready[line] = None
        return True

    def _send_rest(self, line: UnixConnection) -> None:
        with contextlib.suppress(OSError):  # its end is read soon
            if line.stream.send_rest():
                line.is_full = False
                self._epoll.modify(line.stream.fd, READABLE)

    def close(self, linger_s: float) -> None:
        """Close all connections. What is unsent has at most `linger_s` seconds to leave."""
        until_s = time.monotonic() + linger_s
        for line in self._by_fd.values():
            with contextlib.suppress(OSError):
                line.stream.send_until(until_s)
            line.stream.close()
        for fd in self._peers_by_fd:
            os.close(fd)
        self._listener.close()
