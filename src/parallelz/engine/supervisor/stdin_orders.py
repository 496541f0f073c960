"""Orders that a supervisor or engine reads from standard input.

They come from a launcher on another host, or from the supervisor of a replaced engine.

The first line is the content of the connection file. Each further line is a signal for the
engines. When the input ends, the engines end. So they also end if the launcher is killed or the
connection to it breaks.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
from collections.abc import Iterator

import msgspec

from parallelz.errors import ConnectionFileError
from parallelz.protocol.connection import ConnectionInfo
from parallelz.system.streams import redirect

logger = logging.getLogger(__name__)

READ_BYTES_MAX = 65536


class SignalOrder(msgspec.Struct):
    """An order to send each engine a signal."""

    signum: int


class Orders:
    """Reads orders from a file descriptor, line by line."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._unread = b""

    def first(self) -> ConnectionInfo:
        """Wait for the first line, and return the connection info in it.

        Raises
        ------
        ConnectionFileError
            If the input ends early, or the line contains something else.
        """
        while b"\n" not in self._unread:
            part = os.read(self.fd, READ_BYTES_MAX)
            if not part:
                raise ConnectionFileError(
                    "the launcher ended before it had sent the connection file"
                )
            self._unread += part
        line, _, self._unread = self._unread.partition(b"\n")
        return ConnectionInfo.decode(line)

    def receive(self) -> list[signal.Signals] | None:
        """Return the signals that have arrived, or None at the end of the input.

        Waits if nothing has arrived. Invalid lines are dropped and logged.
        """
        part = os.read(self.fd, READ_BYTES_MAX)
        if not part:
            return None
        *lines, self._unread = (self._unread + part).split(b"\n")
        found: list[signal.Signals] = []
        for line in lines:
            try:
                found.append(signal.Signals(msgspec.json.decode(line, type=SignalOrder).signum))
            except (msgspec.MsgspecError, ValueError) as error:
                logger.warning("! dropped an invalid order: %s", error)
        return found


@contextlib.contextmanager
def from_stdin() -> Iterator[tuple[Orders, ConnectionInfo]]:
    """Reserve standard input for orders; the rest of the process reads from an empty one.

    Yields
    ------
    Orders and ConnectionInfo
        The later orders, and the content of the first one.
    """
    fd = os.dup(0)
    redirect(0)
    orders = Orders(fd)
    try:
        yield orders, orders.first()
    finally:
        os.close(fd)
