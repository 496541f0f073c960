"""What a `PeerLink` and its connection need from each other."""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Sized
from typing import Any, Protocol

from parallelz.protocol.buffers import Frame, WireFrame


class LineOwner(Protocol):
    """The link that uses a connection."""

    def line_connected(self) -> None:
        """Handle a new connection. By the first one, the first hello was sent already."""

    def line_disconnected(self) -> None:
        """Handle the end of a connection."""

    def line_moved(self) -> None:
        """Handle that another address is tried."""

    def line_refused(self, reason: str) -> None:
        """Handle that the controller does not know our keys."""


class PeerLine(Protocol):
    """A connection to the controller that reconnects whenever it breaks.

    `unix_client` connects by plain Unix sockets, and `zmq_client` by ZeroMQ. One thread at a
    time owns a line.
    """

    @property
    def pollables(self) -> Sequence[Any]:
        """What to poll for reading: another object whenever that changes."""

    @property
    def left(self) -> Sized:
        """Messages that the next `receive` returns although no poll reports them."""

    @property
    def due_s(self) -> float:
        """When to call `tick`, by `time.monotonic`."""

    def tick(self, now_s: float, owner: LineOwner) -> None:
        """Do what is due by now."""

    def receive(
        self, count_max: int, owner: LineOwner
    ) -> Iterable[tuple[Frame, list[WireFrame]]]:
        """Return what has arrived, at most `count_max` messages, without waiting."""

    def send(self, frames: Sequence[WireFrame]) -> None:
        """Send a message now, or as soon as there is room or a connection."""

    def close(self, linger_s: float) -> None:
        """Close the connection. What was sent has at most `linger_s` seconds to leave."""
