"""A peer's end of a link, independent of the connection below it.

`LinkEnd` decides when to say hello, what to hold back until the controller has answered, and
what to send again after a broken connection. `transport.peer.PeerLink` runs it on a Unix
socket or on libzmq, and the tests on a simulated connection: all run the same code.
"""

from __future__ import annotations

import logging
import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence

import msgspec

from parallelz.ids import EngineId
from parallelz.protocol.buffers import Buffer, Frame, Gone, SharedBuffer, SharedRef, WireFrame
from parallelz.protocol.envelope import (
    DECODE_ERRORS,
    Envelope,
    Item,
    Receiver,
    Sender,
    pack,
    with_shared,
)
from parallelz.protocol.messages import Hello, Message, Refused, SayHello, Welcome
from parallelz.transport.advice import explained_refusal

logger = logging.getLogger(__name__)


GREETING_PERIOD_S = 2.0  # after which a hello without an answer is repeated
ACK_DELAY_S = 0.1  # after which acknowledgements get their own envelope
UNSENT_ACKS_MAX = 32


class LinkEnd[M: Message](ABC):
    """A peer's end of a reliable channel to the controller, which survives reconnections.

    Owned by one thread at a time.

    It introduces the peer with a hello, and sends messages in numbered envelopes. It keeps
    these until they are acknowledged, and sends them again after a break. A subclass does the
    I/O.

    Parameters
    ----------
    hello
        The first message; the number of the last envelope received is filled in.
    incoming
        The union of messages that the controller may send to this role.
    settle
        Whether received envelopes are acknowledged at once. Otherwise the owner calls
        `receiver.settle` when it has dealt with them.
    clock
        Returns seconds since any fixed origin.

    Attributes
    ----------
    sender, receiver
        Number the envelopes in each direction; `sender` keeps those that are unacknowledged.
    controller_id
        The last controller that answered our hello.
    introduction
        Returns what a new controller, which does not know this peer, must be told first. It is
        called with the number of envelopes that will be sent again.
    is_repeated
        Whether a new controller gets the envelopes that the previous one did not acknowledge.
    take_shared
        Called for each buffer that arrives through shared memory.
    open_values
        Returns the buffers of an envelope without markers, before it is acknowledged.
    is_connected
        Whether there is a connection to a controller, which may not have answered yet.
    """

    def __init__(
        self,
        hello: Hello,
        incoming: object,
        *,
        settle: bool = True,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.link = hello.link
        self.welcome: Welcome | None = None
        self._hello = hello
        self._clock = clock
        self.controller_id = ""
        self.is_repeated = True
        self.is_connected = False
        self.introduction: Callable[[int], Sequence[Item]] = lambda count: ()
        self._engine_id = EngineId(-1)
        self.take_shared: Callable[[SharedRef], Buffer] = _not_taken
        self.open_values: Callable[[Sequence[Buffer]], Sequence[Buffer]] | None = None
        self.sender = Sender(shares_memory=True)  # envelopes to the controller
        self.receiver = Receiver(settles=settle)
        self._decode: Callable[[Frame], Envelope[M]] = msgspec.msgpack.Decoder(
            Envelope[incoming]  # type: ignore[valid-type]
        ).decode
        self._bytes_max = math.inf  # how much may be unacknowledged; set by the controller
        self._connections_count = 0
        self._is_greeting = True  # hello has not been answered yet
        self._greeted_s = 0.0
        self._ack_by_s = 0.0
        self._refusals: list[Refused] = []  # for the owner, although no controller sent them

    @abstractmethod
    def _send(self, frames: Sequence[WireFrame]) -> None:
        """Send an encoded envelope to the controller; a subclass supplies the I/O.

        Without a connection, the frames may be delayed or lost, because the link sends
        unacknowledged envelopes again.
        """

    # -- sending ---------------------------------------------------------------------------

    def put(self, message: Message, buffers: Sequence[Buffer] = ()) -> None:
        """Queue a message for the controller, with the large data in `buffers`.

        This does no I/O.
        """
        self.sender.put(message, buffers)

    def flush(self) -> None:
        """Send all added messages as one envelope, unless the controller has yet to answer."""
        if self.welcome is not None and self.sender.waiting:
            self._send(self.sender.take(self.receiver.take_ack()))

    @property
    def has_room(self) -> bool:
        """Whether the controller accepts more data before it has acknowledged earlier data.

        Check this before you add tasks or results; hello and goodbye need no room.
        """
        return self.sender.kept_bytes < self._bytes_max

    @property
    def acknowledged_count(self) -> int:
        """How many envelopes (groups of messages) the controller has acknowledged in all.

        Unlike the numbers of envelopes, this count continues when the controller is replaced.
        """
        return self.sender.acknowledged_count

    def greet(self) -> None:
        """Say hello, and hold back other messages until the controller has answered."""
        self.welcome = None
        self._is_greeting = True
        self._greeted_s = self._clock()
        hello = msgspec.structs.replace(
            self._hello,
            received=self.receiver.received,
            controller_id=self.controller_id,
            engine_id=self._engine_id,
        )
        self._send([pack(0, 0, [hello])])

    # -- receiving -------------------------------------------------------------------------

    def _receive_envelope(
        self,
        first: Frame,
        frames: Sequence[WireFrame],
        items: list[tuple[M, Sequence[Buffer]]],
    ) -> None:
        try:
            envelope = self._decode(first)
            shared = envelope.shared
            buffers = with_shared(frames, shared, self.take_shared) if shared else frames
        except DECODE_ERRORS as error:
            logger.warning("dropped a message from the controller: %s", error)
            return
        number = envelope.number
        if number and (self._is_greeting or not self.receiver.accept(number)):
            # Before the answer to a hello, it may be from another controller, and comes again.
            if not self._is_greeting and number > self.receiver.received:
                self.greet()  # an earlier one is missing
            return
        self.sender.acknowledge(envelope.acknowledged)
        if shared:
            self._ack_by_s = -math.inf  # the owner of that memory waits to use it again
        if not buffers:
            for message in envelope.messages:
                items.append((message, ()))
                if not number:
                    self._take_greeting(message)
            return
        if self.open_values is not None:
            buffers = self.open_values(buffers)
        start = 0
        for message in envelope.messages:
            end = start + getattr(message, "frame_count", 0)
            items.append((message, buffers[start:end]))
            start = end

    def _take_greeting(self, message: Message) -> None:
        match message:
            case Welcome():
                self._take_welcome(message)
            case SayHello():
                self.greet()
            case Refused():
                reason = message.reason
                if self._hello.role != "client":  # a client has the advice in its exception
                    reason = explained_refusal(reason)
                logger.error("the controller refused the %s link: %s", self.link, reason)
            case _:
                pass

    def _take_welcome(self, welcome: Welcome) -> None:
        if self.welcome is not None:
            return  # the answer to a repeated hello
        self.welcome = welcome
        self._is_greeting = False
        self._engine_id = welcome.engine_id
        self._bytes_max = welcome.bytes_max
        if welcome.controller_id == self.controller_id:
            self.receiver.repeat_ack()
            again = self.sender.resend(welcome.received)
        else:
            is_first = not self.controller_id
            self.controller_id = welcome.controller_id
            self.receiver.restart()
            if not self.is_repeated:
                self.sender.forget()
            # Even for the first: the other link may have known an earlier controller.
            is_needed = self.is_repeated or not is_first
            first = self.introduction(self.sender.kept_count) if is_needed else ()
            again = self.sender.restart(first, welcome.received)
        for frames in again:
            self._send(frames)

    def _ack_if_many(self) -> None:
        """Acknowledge at once if many envelopes are unacknowledged.

        Otherwise an acknowledgement waits for the next message or a timer, and the controller
        has to keep these envelopes meanwhile.
        """
        receiver = self.receiver
        if receiver.settled - receiver.acked >= UNSENT_ACKS_MAX:  # without a property's call
            self.send_ack()

    # -- time and the connection -----------------------------------------------------------

    def tick(self, now_s: float) -> float:
        """Repeat the hello or send an acknowledgement if due; return when to call again."""
        if self.welcome is None:
            if now_s - self._greeted_s >= GREETING_PERIOD_S:
                self.greet()
            return self._greeted_s + GREETING_PERIOD_S
        if not self.receiver.unsent_ack_count:
            self._ack_by_s = 0.0
            return now_s + 3600.0
        if not self._ack_by_s:
            self._ack_by_s = now_s + ACK_DELAY_S
        elif now_s >= self._ack_by_s:
            self.send_ack()
            return now_s + 3600.0
        return self._ack_by_s

    def send_ack(self) -> None:
        """Tell the controller at once which of its messages this peer has dealt with.

        Usually the acknowledgement travels with the next message, or a little later.
        """
        self._ack_by_s = 0.0
        if self.welcome is not None and self.receiver.unsent_ack_count:
            self._send([pack(0, self.receiver.take_ack(), [])])

    def line_connected(self) -> None:
        """Note that the socket has connected to the controller; after a break, say hello.

        The controller's answer tells the link which messages were lost and must be sent again.
        For the first connection, the hello was queued before it existed.
        """
        self.is_connected = True
        self._connections_count += 1
        if self._connections_count > 1:
            self.greet()

    def line_disconnected(self) -> None:
        """Note that the connection to the controller has broken, and stop sending.

        Outgoing messages are held back until the controller has answered another hello.
        Messages that the connection had delivered may still be unread.
        """
        self.is_connected = False
        self.welcome = None

    def line_refused(self, reason: str) -> None:
        """Handle a connection that the controller has refused because of unknown keys."""
        refused = Refused(reason)
        self._take_greeting(refused)
        # A peer that knows a controller waits until that one is back.
        if not self.controller_id:
            self._refusals.append(refused)


def _not_taken(ref: SharedRef) -> Buffer:
    return SharedBuffer(ref, Gone("this process does not share memory with the cluster"))
