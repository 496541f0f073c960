"""A peer's connection to the controller through a Unix socket."""

from __future__ import annotations

import contextlib
import math
import threading
import time
from collections import deque
from collections.abc import Sequence
from typing import Any

from parallelz.protocol.buffers import WireFrame
from parallelz.protocol.connection import Heartbeat
from parallelz.protocol.messages import LinkName
from parallelz.system.processes.forks import closed_in_workers
from parallelz.system.processes.pids import is_halted
from parallelz.system.sockets import WRITABLE, new_poller, new_unix_socket
from parallelz.transport.link import LinkEnd
from parallelz.transport.stream import Stream, WireMessage, new_buffer
from parallelz.transport.unix import STOPPED_CHECKS_COUNT

RETRY_PERIOD_S = 0.005  # an attempt to connect takes microseconds
RETRY_PERIOD_MAX_S = 0.5
RETRY_FACTOR = 1.5
SEND_WAIT_S = 0.02
"""How long a sender waits for room before it leaves the rest to a thread.

The controller usually makes room at once. The thread could not run while the next task holds
the GIL.
"""
ROOM_CHECK_PERIOD_S = 1.0


class UnixClient:
    """Connects to the controller, and again whenever the connection ends.

    Owned by one thread at a time, but for `_send_rest`.

    Parameters
    ----------
    path
        The controller's socket, which may not exist yet.
    link
        The name of the link that uses this line.
    heartbeat
        Determines after what time a frozen controller counts as absent. None: it never does.

    Attributes
    ----------
    pollables, left, due_s
        See `PeerLink.line`.
    """

    def __init__(self, path: str, link: LinkName, heartbeat: Heartbeat | None) -> None:
        self._path = path
        self._link = link
        timeout_s = math.inf if heartbeat is None else heartbeat.timeout_s
        self._check_period_s = timeout_s / STOPPED_CHECKS_COUNT
        self.pollables: tuple[int, ...] = ()
        self.left: deque[WireMessage] = deque()
        self.due_s = -math.inf  # or when to check the controller
        self._stream: Stream | None = None
        self._buffer = new_buffer()
        self._first: Sequence[WireFrame] | None = None  # the hello for the first connection
        self._is_lost = False  # the owner does not know yet that the connection has ended
        self._controller_pid = 0
        self._stopped_count = 0  # checks in a row that found the controller stopped
        self._retry_period_s = RETRY_PERIOD_S
        self._lock = threading.Lock()  # guards a stream while `_rest_thread` exists
        self._rest_thread: threading.Thread | None = None

    # -- the connection --------------------------------------------------------------------

    def tick(self, now_s: float, owner: LinkEnd[Any]) -> None:
        """Try to connect to the controller, or if connected, check whether it is frozen.

        Call this when `now_s` reaches `due_s`. `owner` is told of each change.
        """
        if self._is_lost:
            self._is_lost = False
            owner.line_disconnected()
        if now_s < self.due_s:
            return
        if self._stream is None:
            self._connect(now_s, owner)
        else:
            self._check_stopped(now_s, owner)
        stream = self._stream
        if stream is not None and stream.unsent and self._rest_thread is None:
            self._leave_rest(stream)

    def _connect(self, now_s: float, owner: LinkEnd[Any]) -> None:
        self.due_s = now_s + self._retry_period_s
        self._retry_period_s = min(RETRY_FACTOR * self._retry_period_s, RETRY_PERIOD_MAX_S)
        if self._controller_pid and is_halted(self._controller_pid):
            return
        try:
            connected = new_unix_socket()
        except OSError:  # no more files can be opened, which may pass
            return
        connected.settimeout(0)
        try:
            connected.connect(self._path)
        except OSError:  # nobody listens, or too many others are connecting
            connected.close()
            return
        closed_in_workers(connected)
        self._stream = Stream(connected, self._buffer)
        self.pollables = (self._stream.fd,)
        self._controller_pid, _ = self._stream.peer()
        self._stopped_count = 0
        self.due_s = now_s + self._check_period_s
        self.send([self._link.encode()])
        first, self._first = self._first, None
        if first is not None:
            self.send(first)
        owner.line_connected()

    def _check_stopped(self, now_s: float, owner: LinkEnd[Any]) -> None:
        self.due_s = now_s + self._check_period_s
        is_frozen = is_halted(self._controller_pid)
        self._stopped_count = self._stopped_count + 1 if is_frozen else 0
        if self._stopped_count >= STOPPED_CHECKS_COUNT:
            self._lose(owner)

    def _lose(self, owner: LinkEnd[Any]) -> None:
        self._close_stream()
        owner.line_disconnected()

    def _close_stream(self) -> None:
        stream, self._stream = self._stream, None
        self.pollables = ()
        self.due_s = time.monotonic() + self._retry_period_s
        if stream is not None:
            with self._lock:
                stream.close()
        thread, self._rest_thread = self._rest_thread, None
        if thread is not None and thread.is_alive():
            thread.join()

    def close(self, linger_s: float) -> None:
        """Close the connection. What is unsent has at most `linger_s` seconds to leave."""
        if self._rest_thread is not None:
            self._rest_thread.join(linger_s)
        self._close_stream()

    # -- messages --------------------------------------------------------------------------

    def receive(self, count_max: int, owner: LinkEnd[Any]) -> Sequence[WireMessage]:
        """Return at most `count_max` messages from the controller, without waiting.

        Further ones are kept in `left` for the next call. Without a connection, this tries to
        reconnect.
        """
        if self.left:
            return [self.left.popleft() for _ in range(min(count_max, len(self.left)))]
        if self._stream is None:
            self.tick(time.monotonic(), owner)
            return ()
        try:
            messages = self._stream.receive()
        except BlockingIOError:
            return ()
        except OSError:
            self._lose(owner)
            return ()
        except BaseException:
            self._reconnect_after_error()
            raise
        self._retry_period_s = RETRY_PERIOD_S  # the controller has let us in
        if len(messages) > count_max:
            self.left.extend(messages[count_max:])
            return messages[:count_max]
        return messages

    def _reconnect_after_error(self) -> None:
        """Close the connection after an exception, and make the next `tick` reconnect.

        An exception such as KeyboardInterrupt may have interrupted a message, so the following
        bytes would make no sense. After reconnecting, the link sends again what was lost.
        """
        self._is_lost = True
        self._close_stream()
        self.due_s = -math.inf

    def send(self, frames: Sequence[WireFrame]) -> None:
        """Send a message, in a thread if the system does not take all of it soon.

        Without a connection, only the first hello is kept. The link sends all else again.
        """
        stream = self._stream
        if stream is None:
            if not self._controller_pid:
                self._first = frames
            return
        try:
            if self._rest_thread is not None:
                with self._lock:
                    if stream.unsent:
                        stream.append(frames)
                        return
                self._rest_thread = None  # it has just finished
            if stream.send(frames) or stream.send_until(time.monotonic() + SEND_WAIT_S):
                return
            self._leave_rest(stream)
        except OSError:
            return  # the next poll reports the end of the connection
        except BaseException:
            self._reconnect_after_error()
            raise

    def _leave_rest(self, stream: Stream) -> None:
        """Start a thread that sends what the socket has not accepted yet."""
        self._rest_thread = threading.Thread(
            target=self._send_rest, args=(stream,), name="parallelz-rest", daemon=True
        )
        try:
            self._rest_thread.start()
        except RuntimeError:  # there are too many threads; `tick` tries again
            self._rest_thread = None
            self.due_s = min(self.due_s, time.monotonic() + ROOM_CHECK_PERIOD_S)

    def _send_rest(self, stream: Stream) -> None:
        """Keep sending the stream's queued bytes until all are sent or the connection ends."""
        room = new_poller()
        room.register(stream.fd, WRITABLE)
        with contextlib.suppress(OSError):  # the connection has ended
            while True:
                room.poll(ROOM_CHECK_PERIOD_S * 1000)
                with self._lock:
                    if stream.send_rest():
                        return
