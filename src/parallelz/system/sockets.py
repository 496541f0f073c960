"""The kinds of sockets that a system has, and ways to wait for them."""

from __future__ import annotations

import contextlib
import errno
import os
import select
import socket
import struct
import sys
import time
from collections.abc import Sequence
from typing import Protocol

HAS_UNIX_SOCKETS = sys.platform != "win32"
"""Whether sockets can be files, which a private directory protects."""

CAN_RESERVE_PORTS = sys.platform != "win32"
"""Whether SO_REUSEADDR takes over a port in TIME_WAIT. On Windows, it shares one in use."""

READABLE, WRITABLE = 1, 4  # as in poll(2) and epoll(7)

_CREDENTIALS = struct.Struct("3i")  # process, user, group
_RECEIVED = struct.Struct("=128xQ")  # tcpi_bytes_received in the tcp_info of <linux/tcp.h>


class Poller(Protocol):
    """Waits for descriptors, as `select.poll`. On Windows, these must be sockets."""

    def register(self, fd: int, events: int, /) -> None:
        """Make `poll` report when this descriptor is ready for the `events`.

        `events` is a bit mask of `READABLE` and `WRITABLE`.
        """

    def unregister(self, fd: int, /) -> None:
        """Stop watching a descriptor."""

    def poll(self, timeout_ms: float | None = None, /) -> list[tuple[int, int]]:
        """Wait until descriptors are ready; return each with its events."""


class EventQueue(Protocol):
    """Waits for any number of descriptors at a constant cost, as `select.epoll`.

    Only Linux provides it.
    """

    def register(self, fd: int, events: int, /) -> None:
        """Make `poll` report when this descriptor is ready for the `events`.

        `events` is a bit mask of `READABLE` and `WRITABLE`.
        """

    def modify(self, fd: int, events: int, /) -> None:
        """Change the events for which a descriptor is watched."""

    def unregister(self, fd: int, /) -> None:
        """Stop watching a descriptor."""

    def poll(self, timeout_s: float, count_max: int, /) -> list[tuple[int, int]]:
        """Wait until descriptors are ready; return up to `count_max`, each with its events."""

    def close(self) -> None:
        """Close the queue's own descriptor."""


def _unsupported() -> OSError:
    return OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))


if sys.platform == "win32":
    NO_SIGPIPE = 0

    class _SelectPoller:
        """Waits until any of up to 512 sockets can be read or written, through `select.select`.

        It is the `Poller` for Windows, which lacks `select.poll`.
        """

        def __init__(self) -> None:
            self._events: dict[int, int] = {}

        def register(self, fd: int, events: int, /) -> None:
            self._events[fd] = events

        def unregister(self, fd: int, /) -> None:
            del self._events[fd]

        def poll(self, timeout_ms: float | None = None, /) -> list[tuple[int, int]]:
            timeout_s = None if timeout_ms is None or timeout_ms < 0 else timeout_ms / 1000
            reading = [fd for fd, events in self._events.items() if events & READABLE]
            writing = [fd for fd, events in self._events.items() if events & WRITABLE]
            if not (reading or writing) and timeout_s is not None:  # `select` refuses that
                time.sleep(timeout_s)
                return []
            readable, writable, failed = select.select(reading, writing, writing, timeout_s)
            found = dict.fromkeys(readable, READABLE)
            for fd in writable + failed:
                found[fd] = found.get(fd, 0) | WRITABLE
            return list(found.items())

    def new_poller() -> Poller:
        return _SelectPoller()

    def new_unix_socket() -> socket.socket:
        """Raise OSError, because Python has no Unix domain sockets on Windows."""
        raise _unsupported()

    def send_parts(line: socket.socket, parts: Sequence[memoryview]) -> int:
        """Send as much of the first buffer as the socket takes; return the number of bytes.

        Windows lacks `sendmsg`, which sends several buffers in one call.
        """
        return line.send(parts[0])

    def yield_core() -> None:
        """Let another process use this core, between two polls."""
        time.sleep(0)

else:
    NO_SIGPIPE = int(getattr(socket, "MSG_NOSIGNAL", 0))  # a flag of `send`

    def new_poller() -> Poller:
        return select.poll()

    def new_unix_socket() -> socket.socket:
        """Return an unconnected Unix domain socket, for talking to processes on this host.

        Check `HAS_UNIX_SOCKETS` first, because on Windows this raises OSError.
        """
        return socket.socket(socket.AF_UNIX)

    def send_parts(line: socket.socket, parts: Sequence[memoryview]) -> int:
        """Send as much of these buffers as one call takes; return the number of bytes.

        A closed connection raises an error instead of SIGPIPE, where the system allows that.
        """
        return line.sendmsg(parts, (), NO_SIGPIPE)

    yield_core = os.sched_yield


def new_event_queue() -> EventQueue:
    """Return a new `select.epoll`; raise OSError on systems other than Linux."""
    if sys.platform == "linux":
        return select.epoll()
    raise _unsupported()


def peer_of(line: socket.socket) -> tuple[int, str]:
    """Return the pid and user id of a Unix socket's peer process. Only for Linux.

    The kernel supplies both, so they cannot be forged.
    """
    if sys.platform == "linux":
        packed = line.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        pid, user_id, _ = _CREDENTIALS.unpack(packed)
        return pid, str(user_id)
    raise _unsupported()


def keep_alive(line: socket.socket, *, idle_s: int, period_s: int, count: int) -> None:
    """Probe an idle TCP connection, and break it after `count` probes without an answer.

    The system sends the first probe after `idle_s` seconds of silence, and then one every
    `period_s`.
    """
    line.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    idle = "TCP_KEEPALIVE" if sys.platform == "darwin" else "TCP_KEEPIDLE"
    for name, value in {idle: idle_s, "TCP_KEEPINTVL": period_s, "TCP_KEEPCNT": count}.items():
        if hasattr(socket, name):  # older systems lack some
            line.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def hang_up(fd: int) -> None:
    """Shut down a connection that a library owns, which then closes it. Not on Windows.

    Closing the descriptor itself would be unsafe, because the library still uses it.
    """
    if sys.platform == "win32":
        return  # its next call would fail with WSAESHUTDOWN, at which libzmq aborts the process
    # The descriptor may have been closed, and reused for something else, a moment ago.
    with contextlib.suppress(OSError), socket.socket(fileno=socket.dup(fd)) as line:
        line.shutdown(socket.SHUT_RDWR)


def received_bytes(fd: int) -> int:
    """Return how many bytes have arrived on a connection; 0 if that is unknown.

    The kernel's count includes incomplete messages, which libzmq holds without showing them. It
    works only for TCP on Linux.
    """
    if sys.platform == "linux":
        with (
            contextlib.suppress(OSError, struct.error),  # it was closed, or is a socket file
            socket.socket(socket.AF_INET, socket.SOCK_STREAM, 0, os.dup(fd)) as line,
        ):
            info = line.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _RECEIVED.size)
            return int(_RECEIVED.unpack(info)[0])
    return 0
