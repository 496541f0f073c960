"""The connections between depots: one socket that listens, and one for each source.

They are encrypted with the key pair of the cluster's engines, which both sides must have. They
are not reliable links: whoever gets no answer tells the controller, and is given another
source.
"""

from __future__ import annotations

import contextlib
import logging
import socket
import time
from collections.abc import Iterator

import msgspec
import zmq

from parallelz.errors import ClusterError
from parallelz.protocol.connection import ConnectionInfo
from parallelz.protocol.envelope import DECODE_ERRORS, encode
from parallelz.protocol.transfers import Piece, ReadPiece
from parallelz.transport.addresses import Listening, listening, needs_ipv6
from parallelz.transport.frames import MESSAGE_BYTES_MAX
from parallelz.transport.security import ClusterSecrets
from parallelz.transport.sockets import NO_WAIT, context, has_arrivals
from parallelz.transport.zmq_server import Router

logger = logging.getLogger(__name__)

ARRIVALS_MAX = 64  # per call, so that other sockets get their turn

_decode_question = msgspec.msgpack.Decoder(ReadPiece).decode
_decode_piece = msgspec.msgpack.Decoder(Piece).decode


class Listener:
    """The socket on which a depot answers other depots.

    Attributes
    ----------
    url
        Its address.
    """

    def __init__(self, info: ConnectionInfo, ip: str) -> None:
        self.url = listening(ip, 0).url
        secrets = ClusterSecrets(info.cluster_id, [self.url], info.secret_key, {"engine": info})
        self.router = Router(secrets)

    @classmethod
    def open(cls, info: ConnectionInfo) -> Listener | None:
        """Listen on the interface that leads to the controller; None if that is impossible."""
        ip = _own_address(info)
        try:
            return cls(info, ip) if ip and info.secret_key else None
        except ClusterError as error:
            logger.warning("! large data will pass through the controller: %s", error)
            return None

    def receive(self) -> Iterator[tuple[bytes, ReadPiece]]:
        """Yield the questions that have arrived, each with the address for its answer."""
        self.router.broken_fds()  # this also limits the number of strangers
        for arrival in self.router.receive(ARRIVALS_MAX):
            with contextlib.suppress(*DECODE_ERRORS):
                question = _decode_question(arrival.first)
                self.router.admit(self.router.line_of(arrival))
                yield arrival.routing_id, question

    def send(self, routing_id: bytes, piece: Piece) -> None:
        """Send an answer, unless its reader is gone."""
        self.router.send(routing_id, [encode(piece)])


class Source:
    """A connection to another depot.

    Attributes
    ----------
    heard_s, asked_s
        When it last answered, and when it was first asked after a pause (`time.monotonic`).
    """

    def __init__(self, info: ConnectionInfo, url: str) -> None:
        self._socket = dealer = context().socket(zmq.DEALER)
        dealer.linger = 0
        dealer.sndhwm = dealer.rcvhwm = 0  # the windows of downloads bound the queues
        dealer.maxmsgsize = MESSAGE_BYTES_MAX
        dealer.curve_serverkey = dealer.curve_publickey = info.public_key.encode()
        dealer.curve_secretkey = info.secret_key.encode()
        dealer.ipv6 = needs_ipv6(url)
        dealer.connect(url)
        self.fd = int(dealer.fd)  # see `Router.fds`
        self.heard_s = self.asked_s = time.monotonic()

    def has_news(self) -> bool:
        """Return whether an answer has arrived."""
        return has_arrivals(self._socket)

    def send(self, question: ReadPiece) -> None:
        """Send a question as soon as there is a connection."""
        self._socket.send(encode(question))

    def receive(self) -> list[Piece]:
        """Return the answers that have arrived."""
        pieces: list[Piece] = []
        for _ in range(ARRIVALS_MAX):
            if not self.has_news():
                break
            self.heard_s = time.monotonic()
            with contextlib.suppress(*DECODE_ERRORS):
                pieces.append(_decode_piece(self._socket.recv(NO_WAIT, copy=False).buffer))
        return pieces

    def close(self) -> None:
        """Close the connection."""
        self._socket.close(0)


def _own_address(info: ConnectionInfo) -> str:
    """Return the address from which this host reaches the controller; "" through a tunnel."""
    for url in info.tcp_urls:
        if not url.startswith("tcp://"):
            continue
        with contextlib.suppress(OSError):  # the name is unknown, or there is no route
            found = socket.getaddrinfo(*Listening.of(url), type=socket.SOCK_DGRAM)
            family, kind, _, _, address = min(found, key=lambda each: each[0])
            with socket.socket(family, kind) as probe:
                probe.connect(address)  # this only looks up the route, and sends nothing
                ip = str(probe.getsockname()[0])
            if not (ip.startswith("127.") or ip == "::1"):
                return ip
    return ""
