"""Many streams of messages on one pair of pipes.

It uses blocking calls in threads, because Windows cannot poll pipes.
"""

from __future__ import annotations

import contextlib
import math
import queue
import socket
import struct
import threading
import time
from collections.abc import Callable
from typing import IO

_HEADER = struct.Struct("!IQ")  # the stream and the length; an empty message closes the stream
CHUNK_BYTES = 64 * 1024
UNSENT_COUNT_MAX = 2  # messages of one stream, so that large data does not delay the others
WAKE_PERIOD_S = 0.5  # on Windows, Ctrl-C does not interrupt a wait


def in_thread(function: Callable[..., object], *args: object) -> threading.Thread:
    """Start ``function(*args)`` in a daemon thread, and return the thread."""
    thread = threading.Thread(target=function, args=args, name="parallelz-login", daemon=True)
    thread.start()
    return thread


def write_all(pipe: IO[bytes], data: bytes) -> None:
    """Write all of `data` to an unbuffered pipe, blocking until that is done."""
    rest = memoryview(data)
    while rest:
        rest = rest[pipe.write(rest) :]


class Stream:
    """One two-way channel of messages, among several that share the pipes of an SSH login.

    It lasts until either end closes it, or the pipes break. `number` identifies it at both
    ends.
    """

    def __init__(self, owner: Multiplexer, number: int) -> None:
        self.number = number
        self.arrived: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        self.room = threading.Semaphore(UNSENT_COUNT_MAX)
        self._owner = owner

    def send(self, message: bytes) -> None:
        """Queue a message for the other end of the SSH login; drop it if the pipes broke.

        This blocks while the stream has `UNSENT_COUNT_MAX` unsent messages, so that large data
        does not delay other streams. The message must not be empty, because an empty one ends
        the stream.
        """
        while self._owner.is_open:
            if self.room.acquire(timeout=WAKE_PERIOD_S):
                self._owner.unsent.put((self, message))
                return

    def receive(self, timeout_s: float = math.inf) -> bytes:
        """Return the next message, which is empty at the end, or raise TimeoutError."""
        give_up_s = time.monotonic() + timeout_s
        while time.monotonic() < give_up_s:
            with contextlib.suppress(queue.Empty):
                return self.arrived.get(timeout=WAKE_PERIOD_S)
        raise TimeoutError

    def close(self) -> None:
        """End the stream at both ends, after the messages that were sent."""
        if self._owner.streams.pop(self.number, None) is not None:
            self._owner.unsent.put((self, b""))
            self.arrived.put(b"")

    def relay(self, connection: socket.socket) -> None:
        """Copy bytes both ways between this stream and a socket, until either has ended."""
        connection.settimeout(None)
        if connection.family in (socket.AF_INET, socket.AF_INET6):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sender = in_thread(self._send_from, connection)
        with contextlib.suppress(OSError):
            while data := self.arrived.get():
                connection.sendall(data)
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
        sender.join()

    def _send_from(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := connection.recv(CHUNK_BYTES):
                self.send(data)
        self.close()


class Multiplexer:
    """Carries many independent streams of messages over the two pipes of one SSH login.

    Each end of the login has one. `incoming` and `outgoing` must be unbuffered, and this object
    closes them.

    Parameters
    ----------
    accept
        Called in a new thread for each stream that the other end opens. None: this end opens
        the streams.
    """

    def __init__(
        self,
        incoming: IO[bytes],
        outgoing: IO[bytes],
        accept: Callable[[Stream], object] | None = None,
    ) -> None:
        self.is_open = True
        self.streams: dict[int, Stream] = {}
        self.unsent: queue.SimpleQueue[tuple[Stream, bytes] | None] = queue.SimpleQueue()
        self._incoming, self._outgoing, self._accept = incoming, outgoing, accept
        self._last_number = 0
        self._lock = threading.Lock()  # streams must begin in the order of their numbers
        in_thread(self._write)

    def open(self, first_message: bytes) -> Stream:
        """Open another stream to the other end of the SSH login, and send `first_message`.

        If the pipes have broken, the returned stream has already ended.
        """
        with self._lock:
            stream = self._add(self._last_number + 1)
            stream.send(first_message)
        if not self.is_open:
            stream.close()
        return stream

    def run(self) -> None:
        """Read the incoming pipe, and hand each message to the stream that it belongs to.

        This blocks until the other end of the login has gone. Then it ends all streams, so that
        no reader waits forever.
        """
        try:
            with contextlib.suppress(EOFError, OSError), self._incoming:
                while True:
                    number, length = _HEADER.unpack(self._read(_HEADER.size))
                    message = self._read(length)
                    if self._accept is not None and number > self._last_number:
                        in_thread(self._accept, self._add(number))
                    if (stream := self.streams.get(number)) is not None:
                        stream.arrived.put(message)
        finally:
            self.close()
            for stream in self.streams.copy().values():
                stream.close()

    def close(self) -> None:
        """Close the outgoing pipe after what was sent. The other end then does the same."""
        self.is_open = False
        self.unsent.put(None)

    def _add(self, number: int) -> Stream:
        self._last_number = number
        stream = self.streams[number] = Stream(self, number)
        return stream

    def _read(self, length: int) -> bytes:
        parts = []
        while length:
            if not (part := self._incoming.read(min(length, CHUNK_BYTES))):
                raise EOFError
            parts.append(part)
            length -= len(part)
        return b"".join(parts)

    def _write(self) -> None:
        with contextlib.suppress(OSError), self._outgoing:  # `run` notices a break, too
            for stream, message in iter(self.unsent.get, None):
                write_all(self._outgoing, _HEADER.pack(stream.number, len(message)) + message)
                stream.room.release()
