"""A peer's connection to the controller by ZeroMQ: from other hosts, and through tunnels.

Some addresses of a controller may be unreachable from here, or belong to another machine. The
keys show whether the right controller answers. The first address at which it does is kept
permanently, because a controller that restarts uses the same address.
"""

from __future__ import annotations

import contextlib
import logging
import math
import time
from collections.abc import Collection, Iterator, Sequence
from typing import Any

import zmq

from parallelz.protocol.buffers import Frame, WireFrame
from parallelz.transport.addresses import needs_ipv6, urls_to_try
from parallelz.transport.endpoint import Endpoint
from parallelz.transport.frames import (
    NO_WAIT,
    allow_sending_at_exit,
    has_arrivals,
    link_socket,
    read_monitor,
    receive_frames,
    send_frames,
)
from parallelz.transport.link import LinkEnd

logger = logging.getLogger(__name__)

HANDSHAKE_FAILED = (
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)
KEY_DENIED = 400  # status code of the ZeroMQ authentication protocol for an unknown key
RECONNECT_PERIOD_MS = 20
RECONNECT_PERIOD_MAX_MS = 1000

TIMEOUT_S = 2.0  # to wait for an answer from one address
TIMEOUT_MAX_S = 10.0
FAILURES_COUNT_MAX = 6
FAILURES_S = 5.0  # shorter than a client's time-out, so that it can say why
# A controller with other keys ends each attempt at once. Rarer failures mean a broken line.
FAILURES_APART_S = 10.0


class Attempts:
    """Decides which of a controller's addresses to try next, and when to give up; no I/O.

    Repeated failures to exchange keys mean that the connection file is outdated.

    Parameters
    ----------
    urls
        Its addresses, in the order in which to try them.
    now_s
        Seconds since any fixed origin.

    Attributes
    ----------
    over_s
        When to try another address; infinity: never.
    """

    def __init__(self, urls: Sequence[str], now_s: float) -> None:
        self._urls = list(urls)
        self._index = 0
        self._timeout_s = TIMEOUT_S
        # By address: when the exchange of keys failed first, and how often since.
        self._failures: dict[str, tuple[float, int]] = {}
        self._failed_s = now_s
        self._is_hopeless = False
        self.over_s = now_s + TIMEOUT_S if len(self._urls) > 1 else math.inf

    @property
    def url(self) -> str:
        """The controller's address to which the peer should be connecting at the moment."""
        return self._urls[self._index]

    def is_of_another(self, url: str) -> bool:
        """Return whether `url` is another address of the controller than the current one."""
        return url in self._urls and url != self.url  # libzmq may write names as numbers

    def succeeded(self) -> None:
        """Record that the right controller has answered, and keep this address for good."""
        self._failures.clear()
        self._is_hopeless = False
        self.over_s = math.inf

    def is_closed_for_good(self) -> bool:
        """Return whether to try the next address at once after a refused connection.

        That is not so after the last address, because it would be a busy loop, nor once the
        controller has answered at this one.
        """
        return self.over_s < math.inf and self._index + 1 < len(self._urls)

    def next(self, now_s: float) -> str:
        """Give up on the controller's current address, and return the next one to try."""
        self._index += 1
        if self._index == len(self._urls):
            self._index = 0
            self._timeout_s = min(2 * self._timeout_s, TIMEOUT_MAX_S)
        self.over_s = now_s + self._timeout_s
        return self.url

    def failed_handshake(self, now_s: float, *, is_denied: bool) -> str:
        """Record a failed exchange of keys; return, once, why further attempts are useless.

        Parameters
        ----------
        is_denied
            Whether the controller said that our key is not allowed. Otherwise it only closed
            the connection, which also happens while a controller is ending.
        """
        if len(self._urls) == 1 and now_s - self._failed_s > FAILURES_APART_S:
            self._failures.clear()
        self._failed_s = now_s
        first_s, count = self._failures.get(self.url, (now_s, 0))
        self._failures[self.url] = first_s, count + 1
        is_early = count + 1 < FAILURES_COUNT_MAX or now_s - first_s < FAILURES_S
        if self._is_hopeless or (is_early and not is_denied):
            return ""
        self._is_hopeless = True
        what = "does not know this key" if is_denied else "ends each exchange of keys"
        return (
            f"the controller at {self.url} {what}: the connection file belongs to an earlier"
            " cluster. Copy the file again (each start makes new keys, unless you use --reuse)"
        )


class ZmqClient:
    """A peer's ZeroMQ connection to the controller, for other hosts and tunnels.

    It tries the controller's addresses in turn until one answers, and reconnects after a break.

    Attributes
    ----------
    socket
        The DEALER socket.
    pollables, left
        See `PeerLink.line`.
    """

    def __init__(self, endpoint: Endpoint) -> None:
        allow_sending_at_exit()
        self._has_keys = bool(endpoint.server_key)
        self._attempts = Attempts([*urls_to_try(endpoint.urls)], time.monotonic())
        # The result of the last poll, so that the next `receive` need not poll again.
        self._has_arrived = self._is_quiet = False
        events = zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED | zmq.EVENT_CLOSED
        self.socket = dealer = link_socket(zmq.DEALER, endpoint.heartbeat)
        self._monitor = dealer.get_monitor_socket(events | HANDSHAKE_FAILED)
        self.pollables = (dealer, self._monitor)
        self.left = ()
        dealer.sndtimeo = 1  # ms; after a refused handshake, a send would wait forever
        dealer.reconnect_ivl = RECONNECT_PERIOD_MS
        dealer.reconnect_ivl_max = RECONNECT_PERIOD_MAX_MS
        if endpoint.server_key:
            dealer.curve_serverkey = endpoint.server_key
            dealer.curve_publickey = endpoint.public_key
            dealer.curve_secretkey = endpoint.secret_key
        dealer.ipv6 = needs_ipv6(self._attempts.url)
        dealer.connect(self._attempts.url)

    def note_poll(self, seen: Collection[object]) -> None:
        """Note which of this connection's sockets a poll has just found ready, given as `seen`.

        The next `receive` then need not ask the sockets again, which saves time.
        """
        self._has_arrived = self.socket in seen
        self._is_quiet = self._monitor not in seen

    def receive(
        self, count_max: int, owner: LinkEnd[Any]
    ) -> Iterator[tuple[Frame, list[WireFrame]]]:
        """Yield at most `count_max` messages from the controller, without waiting.

        First, this tells `owner` whether the connection was made, has broken or was refused.
        """
        if not self._is_quiet:
            self._watch_connection(owner)
        self._is_quiet = False
        for _ in range(count_max):
            if not (self._has_arrived or has_arrivals(self.socket)):
                break
            self._has_arrived = False
            frame = self.socket.recv(NO_WAIT, copy=False)
            yield receive_frames(self.socket, frame)

    def send(self, frames: Sequence[WireFrame]) -> None:
        """Send the frames of one message to the controller through ZeroMQ.

        libzmq queues it while there is no connection. If the controller has refused this peer's
        keys, the message is dropped, and `receive` reports the refusal.
        """
        with contextlib.suppress(zmq.Again):  # the keys were refused, which the monitor tells
            send_frames(self.socket, frames)

    def _watch_connection(self, owner: LinkEnd[Any]) -> None:
        attempts = self._attempts
        for event, value, url in read_monitor(self._monitor):
            if attempts.is_of_another(url):
                continue
            if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
                attempts.succeeded()
                owner.line_connected()
            elif event == zmq.EVENT_DISCONNECTED:
                owner.line_disconnected()
            elif event & HANDSHAKE_FAILED:
                if not self._has_keys:
                    continue  # a tunnel reports this while there is no controller behind it
                is_denied = (event, value) == (zmq.EVENT_HANDSHAKE_FAILED_AUTH, KEY_DENIED)
                refusal = attempts.failed_handshake(time.monotonic(), is_denied=is_denied)
                if refusal:
                    owner.line_refused(refusal)
            elif attempts.is_closed_for_good():
                self._try_next(owner)

    def _try_next(self, owner: LinkEnd[Any]) -> None:
        before = self._attempts.url
        self.socket.disconnect(before)
        url = self._attempts.next(time.monotonic())
        self.socket.ipv6 = needs_ipv6(url)
        self.socket.connect(url)
        logger.info("= no answer at %s, tries %s", before, self._attempts.url)
        owner.greet()

    @property
    def due_s(self) -> float:
        """The monotonic time at which `tick` gives up on the controller's current address.

        It is infinity if there is only one, or once the controller has answered.
        """
        return self._attempts.over_s

    def tick(self, now_s: float, owner: LinkEnd[Any]) -> None:
        """Switch to the controller's next address if this one has not answered in time."""
        if now_s >= self.due_s:
            self._try_next(owner)

    def close(self, linger_s: float) -> None:
        """Close the sockets. What was sent has at most `linger_s` seconds to leave."""
        with contextlib.suppress(zmq.ZMQError):
            self.socket.disable_monitor()
        self._monitor.close(0)
        self.socket.close(int(linger_s * 1000))
