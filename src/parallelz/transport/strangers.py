"""Connections whose peers have not authenticated, and how much memory they may use.

libzmq hands over a message only when it is complete, and keeps the pieces until then. So a
process that has keys but no token, or never ends its message, could fill the memory. The kernel
knows how much has arrived on a connection, so the sum over all strangers has a limit.
"""

from __future__ import annotations

from parallelz.system.sockets import hang_up, received_bytes

COUNT_MAX = 1000
"""Connections of strangers that may be open; the oldest are closed first.

Before its handshake each can make libzmq hold one piece. A real peer is admitted within
milliseconds, and reconnects if its connection was closed.
"""

BYTES_MAX = 256 * 1024 * 1024
"""The memory for the incomplete messages of all strangers; the largest are closed first.

A real peer that reconnects may send the rest of a large message before it says hello. libzmq
drops that message if the connection is closed, so the peer gets through at the next attempt.
"""

CHECK_PERIOD_S = 0.2


class Strangers:
    """Limits the number and the memory of connections whose peers have not authenticated."""

    def __init__(self) -> None:
        # By file descriptor, the oldest first: bytes that had arrived with the last message.
        self._heard_bytes: dict[int, int] = {}
        self._check_s = 0.0

    def __bool__(self) -> bool:
        """Return whether any open connection has not authenticated yet."""
        return bool(self._heard_bytes)

    def add(self, fd: int) -> None:
        """Start to watch a new connection, whose peer has not authenticated yet."""
        self._heard_bytes[fd] = 0

    def remove(self, fd: int) -> None:
        """Stop watching the connection `fd`, because it has closed or has authenticated."""
        self._heard_bytes.pop(fd, None)

    def heard(self, fd: int) -> None:
        """Note that a complete message has arrived on an unauthenticated connection.

        Its bytes then no longer count towards the limit. Other connections are ignored.
        """
        if fd in self._heard_bytes:
            self._heard_bytes[fd] = received_bytes(fd)

    def limit_count(self) -> None:
        """Close the oldest unauthenticated connections while more than `COUNT_MAX` are open."""
        while len(self._heard_bytes) > COUNT_MAX:
            self._close(next(iter(self._heard_bytes)))

    def limit_bytes(self, now_s: float) -> None:
        """Close unauthenticated connections while their incomplete messages exceed a limit."""
        if now_s < self._check_s:
            return
        self._check_s = now_s + CHECK_PERIOD_S
        held = {fd: received_bytes(fd) - heard for fd, heard in self._heard_bytes.items()}
        total = sum(held.values())
        for fd in sorted(held, key=held.__getitem__, reverse=True):
            if total <= BYTES_MAX:
                break
            total -= held[fd]
            self._close(fd)

    def _close(self, fd: int) -> None:
        del self._heard_bytes[fd]
        hang_up(fd)
