"""The connections between depots: one socket that listens, and one for each source.

They are encrypted with the key pair of the cluster's engines, which both sides must have. They
are not reliable links: a reader that gets no answer connects again, and then asks the
controller for another source.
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
from parallelz.transport.addresses import Listening, Port, listening, needs_ipv6
from parallelz.transport.frames import MESSAGE_BYTES_MAX, NO_WAIT, has_arrivals
from parallelz.transport.security import ClusterSecrets
from parallelz.transport.sockets import new_socket
from parallelz.transport.zmq_client import ZmqClient
from parallelz.transport.zmq_server import Router

logger = logging.getLogger(__name__)

ARRIVALS_MAX = 64  # per call, so that other sockets get their turn

_decode_question = msgspec.msgpack.Decoder(ReadPiece).decode
_decode_piece = msgspec.msgpack.Decoder(Piece).decode


class Listener:
    """The socket on which a host serves its large results and arguments to other hosts."""

    def __init__(self, info: ConnectionInfo, ip: str, port: int) -> None:
        self.url = listening(ip, port).url
        secrets = ClusterSecrets(info.cluster_id, [self.url], info.secret_key, {"engine": info})
        self.router = Router(secrets)

    @classmethod
    def open(cls, info: ConnectionInfo, port: Port, line: object) -> Listener | None:
        """Listen for other hosts at the first free port in `port`; return None if that fails.

        `line` is this process's connection to the controller. Unless `port` names a network
        interface, the one that this connection uses is chosen.
        """
        url = ""
        if isinstance(line, ZmqClient):
            url = line.socket.getsockopt_string(zmq.LAST_ENDPOINT)
        ip = _address_of(port.interface) if port.interface else _own_address(url)
        if not (ip and info.secret_key):
            return None
        for number in range(port.first, port.last + 1):
            try:
                return cls(info, ip, number)
            except ClusterError as error:
                cause = str(error).partition(". If")[0]  # its advice is for controllers
        text = "! large data will pass through the controller: %s (%s)"
        logger.warning(text, cause, "see --listen-interface and --listen-ports")
        return None

    def receive(self) -> Iterator[tuple[bytes, ReadPiece]]:
        """Yield the requests for pieces of large values that other hosts have sent.

        Each comes with its sender's routing id, which `send` needs for the answer. This does
        not wait, and drops messages that cannot be decoded.
        """
        self.router.broken_fds()  # this also limits the number of strangers
        for arrival in self.router.receive(ARRIVALS_MAX):
            with contextlib.suppress(*DECODE_ERRORS):
                question = _decode_question(arrival.first)
                self.router.admit(self.router.line_of(arrival))
                yield arrival.routing_id, question

    def send(self, routing_id: bytes, piece: Piece) -> None:
        """Send a requested piece of a large value to the host at `routing_id`.

        Nothing happens if that host has disconnected.
        """
        self.router.send(routing_id, [encode(piece)])


class Source:
    """An encrypted connection through which this host fetches large values from another one.

    Attributes
    ----------
    heard_s, asked_s
        When it last answered, and when it was first asked after a pause (`time.monotonic`).
    has_answered
        Whether it has ever answered.
    """

    def __init__(self, info: ConnectionInfo, url: str) -> None:
        self._socket = dealer = new_socket(zmq.DEALER)
        dealer.linger = 0
        dealer.sndhwm = dealer.rcvhwm = 0  # the windows of downloads bound the queues
        dealer.maxmsgsize = MESSAGE_BYTES_MAX
        dealer.curve_serverkey = dealer.curve_publickey = info.public_key.encode()
        dealer.curve_secretkey = info.secret_key.encode()
        dealer.ipv6 = needs_ipv6(url)
        dealer.connect(url)
        self.fd = int(dealer.fd)  # see `Router.fds`
        self.heard_s = self.asked_s = time.monotonic()
        self.has_answered = False

    def has_news(self) -> bool:
        """Return whether a requested piece of a value has arrived from the other host.

        Check this before you wait on `fd`, because ZeroMQ does not signal messages that are
        already queued.
        """
        return has_arrivals(self._socket)

    def send(self, question: ReadPiece) -> None:
        """Ask the other depot for a piece of a value, as soon as there is a connection."""
        with contextlib.suppress(zmq.Again):  # it has refused our keys, so no answer comes
            self._socket.send(encode(question), NO_WAIT)

    def receive(self) -> list[Piece]:
        """Return the pieces of large values that the other host has sent, without waiting."""
        pieces: list[Piece] = []
        for _ in range(ARRIVALS_MAX):
            if not self.has_news():
                break
            self.heard_s, self.has_answered = time.monotonic(), True
            with contextlib.suppress(*DECODE_ERRORS):
                pieces.append(_decode_piece(self._socket.recv(NO_WAIT, copy=False).buffer))
        return pieces

    def close(self) -> None:
        """Disconnect from the other host, and drop the requests that are still unsent."""
        self._socket.close(0)


def _address_of(interface: str) -> str:
    """Return the IP address of a network interface such as ``eth0``, preferring IPv4.

    A string that names no interface, such as an address, is returned unchanged.
    """
    import psutil  # slow to import

    found = psutil.net_if_addrs().get(interface, [])
    ips = [a for a in found if a.family in (socket.AF_INET, socket.AF_INET6)]
    return min(ips, key=lambda a: (a.family, "%" in a.address)).address if ips else interface


def _own_address(url: str) -> str:
    """Return the IP address from which this host reaches the controller at `url`.

    Other hosts can probably reach that address too, so large values are served there. Return ""
    if there is no route, or if the connection is local, as through a tunnel.
    """
    if not url.startswith("tcp://"):
        return ""
    try:
        found = socket.getaddrinfo(*Listening.of(url), type=socket.SOCK_DGRAM)
        family, kind, _, _, address = min(found, key=lambda each: each[0])
        with socket.socket(family, kind) as probe:
            probe.connect(address)  # this only looks up the route, and sends nothing
            ip = str(probe.getsockname()[0])
    except OSError:  # the name is unknown, or there is no route
        return ""
    return "" if ip.startswith("127.") or ip == "::1" else ip
