"""Envelopes carry messages between two processes reliably.

One envelope carries all messages that were waiting. Its first frame is msgpack. The other
frames are the large buffers of its messages, in order. Buffers in shared memory have no frames:
the envelope says which ones they are and where to find them.

Theory of operation
-------------------
A *link* connects two processes in both directions and outlives its connections. The `Sender`
numbers envelopes from 1 and keeps them until they are acknowledged. The `Receiver` accepts each
number once and in order. After a break, each side says which number it received last (`Hello`,
`Welcome`), and the other side sends the rest again. *Received* and *acknowledged* differ: the
controller acknowledges a submission only when the recorder has stored it. So there is always
a process that still has what is not stored.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import islice

import msgspec

from parallelz.errors import SerializationError
from parallelz.protocol.buffers import (
    Buffer,
    Pieces,
    SharedBuffer,
    SharedRef,
    WireFrame,
    size_of,
    view_of,
)
from parallelz.protocol.messages import Message
from parallelz.safe_strings import plain, sendable_text

Item = tuple[Message, Sequence[Buffer]]

DECODE_ERRORS = (msgspec.MsgspecError, RecursionError, UnicodeDecodeError)
"""The errors of msgspec for malformed data, deep nesting and (older versions) invalid
strings."""


class Envelope[M: Message](msgspec.Struct, frozen=True, array_like=True):
    """A numbered group of messages that one process sends to another in one transmission."""

    number: int  # from 1; 0: never sent again (greetings, acknowledgements)
    acknowledged: int  # the receiver need not keep its envelopes up to this number
    messages: list[M]
    shared: list[tuple[int, SharedRef]] = []  # buffers without a frame, and their positions


class RawEnvelope(msgspec.Struct, frozen=True, array_like=True):
    """An `Envelope`, a numbered group of messages, decoded without its messages.

    These stay msgpack bytes. So a sender can cheaply renumber an envelope for a new peer, and
    the controller can read the number of one whose messages are invalid.
    """

    number: int
    acknowledged: int
    messages: msgspec.Raw
    shared: msgspec.Raw = msgspec.Raw(b"\x90")


# A message that cannot be encoded would block all later ones, so convert what is possible.
_encoder = msgspec.msgpack.Encoder(enc_hook=plain)
_BINARY = (bytes, bytearray, memoryview)
decode_raw = msgspec.msgpack.Decoder(RawEnvelope).decode


def pack(
    number: int,
    acknowledged: int,
    messages: Sequence[Message],
    shared: Sequence[tuple[int, SharedRef]] = (),
) -> bytes:
    """Encode messages as an *envelope*, the first frame of a transmission between processes.

    `number` is its sequence number, or 0 if it is never sent again. `acknowledged` is the last
    envelope of the other side that it need not keep. `shared` has the buffers that are in
    shared memory, each with its position among all buffers.
    """
    whole = (
        (number, acknowledged, messages, shared) if shared else (number, acknowledged, messages)
    )
    return encode(whole)


def encode(whole: object) -> bytes:
    """Encode an envelope, or a part of one, as msgpack for sending to another process.

    Characters that UTF-8 cannot encode, as in some file names, are escaped instead of raising
    an error.
    """
    try:
        return _encoder.encode(whole)
    except UnicodeEncodeError:
        built = msgspec.to_builtins(whole, builtin_types=_BINARY, enc_hook=plain)
        return _encoder.encode(_sendable(built))


def _sendable(part: object) -> object:
    """Return a copy of nested lists, dicts and strings that msgpack is able to encode."""
    match part:
        case str():
            return sendable_text(part)
        case list() | tuple():
            return [_sendable(each) for each in part]
        case dict():
            return {_sendable(key): _sendable(value) for key, value in part.items()}
        case _:
            return part


def with_shared(
    frames: Sequence[WireFrame],
    shared: Sequence[tuple[int, SharedRef]],
    take: Callable[[SharedRef], Buffer],
) -> Sequence[Buffer]:
    """Return all large buffers of received messages, in the order in which they were sent.

    Some came over the socket, as `frames`. For the others, the sender has only given addresses
    in shared memory: `shared` has each with its position in the result, and `take` turns an
    address into a buffer.

    Raises
    ------
    msgspec.ValidationError
        If the positions are out of range or do not increase.
    """
    buffers: list[Buffer] = []
    rest = iter(frames)
    for place, ref in shared:
        if place > len(buffers):
            buffers += islice(rest, min(place - len(buffers), len(frames)))
        if place != len(buffers):
            raise msgspec.ValidationError("the positions of shared buffers are invalid")
        buffers.append(take(ref))
    buffers += rest
    return buffers


def check_counts(messages: Sequence[Message], count: int) -> None:
    """Raise `msgspec.ValidationError` unless the messages announce exactly `count` frames.

    Each message takes as many as its ``frame_count`` says. With a wrong sum, it could get the
    data of another, so the controller drops such an envelope.
    """
    announced = 0
    for message in messages:
        frame_count = getattr(message, "frame_count", 0)
        if frame_count:
            if frame_count < 0:
                raise msgspec.ValidationError(f"a message announces {frame_count} frames")
            announced += frame_count
    if announced != count:
        raise msgspec.ValidationError(f"{count} frames arrived, but {announced} were announced")


def piece_count_of(buffers: Sequence[Buffer]) -> int:
    """Return how many network pieces the large ones among these buffers consist of."""
    return sum(len(each.pieces) for each in buffers if isinstance(each, Pieces))


# Number, count, size, frames, and buffers that must stay in shared memory.
_Kept = tuple[int, int, int, list[WireFrame], Sequence[SharedBuffer]]


class Sender:
    """The sending end of a link: numbers envelopes, keeps them and sends them again.

    `put` collects messages, and `take` puts all of them into the next envelope.

    Attributes
    ----------
    taken_count, acknowledged_count
        How many envelopes were ever made, and how many of these were acknowledged. Unlike their
        numbers, these counts continue when another process takes over the other side.
    number
        The number of the last envelope.
    shares_memory
        Whether the other side can read shared memory. If not, such buffers are sent as frames.
    """

    def __init__(self, *, shares_memory: bool = False) -> None:
        self.waiting: list[Message] = []
        self.shares_memory = shares_memory
        self._buffers: list[Buffer] = []
        self.number = 0
        self._kept: deque[_Kept] = deque()
        self.kept_bytes = 0
        self.taken_count = 0
        self.acknowledged_count = 0

    def put(self, message: Message, buffers: Sequence[Buffer] = ()) -> None:
        """Queue a message, to be sent with all others that wait when `take` is next called.

        `buffers` travel beside the message; there must be `message.frame_count` of them.
        """
        self.waiting.append(message)
        if buffers:
            self._buffers.extend(buffers)

    @property
    def put_count(self) -> int:
        """How many envelopes will have been made once the last added message is in one.

        When `acknowledged_count` reaches this, the other side has that message.
        """
        return self.taken_count + bool(self.waiting)

    @property
    def waiting_piece_count(self) -> int:
        """How many network pieces the large buffers of the queued messages consist of.

        It measures the work of sending them.
        """
        return piece_count_of(self._buffers) if self._buffers else 0

    def take(self, acknowledged: int) -> list[WireFrame]:
        """Pack all queued messages into the next numbered envelope; return the frames to send.

        `acknowledged` goes with it, and is the number of the other side's last envelope that we
        confirm.
        """
        messages, self.waiting = self.waiting, []
        self.number = number = self.number + 1
        self.taken_count = count = self.taken_count + 1
        if self._buffers:
            buffers, self._buffers = self._buffers, []
            return self._make(count, acknowledged, messages, buffers)
        # Without `_make`, because most envelopes are so.
        first = encode((number, acknowledged, messages))
        frames: list[WireFrame] = [first]
        self._kept.append((number, count, len(first), frames, ()))
        self.kept_bytes += len(first)
        return frames

    def _make(
        self,
        count: int,
        acknowledged: int,
        messages: Sequence[Message],
        buffers: Sequence[Buffer],
    ) -> list[WireFrame]:
        frames: list[WireFrame] = [b""]
        shared: list[SharedBuffer] = []
        refs: list[tuple[int, SharedRef]] = []
        for place, buffer in enumerate(buffers):
            if not isinstance(buffer, SharedBuffer):
                frames.append(buffer)
            elif (view := self._view_for_strangers(buffer)) is not None:
                frames.append(view)
            else:
                shared.append(buffer)
                refs.append((place, buffer.ref))
        frames[0] = pack(self.number, acknowledged, messages, refs)
        self._keep(count, frames, shared)
        return frames

    def _view_for_strangers(self, buffer: SharedBuffer) -> memoryview | None:
        """Return the bytes of a buffer in shared memory if they must be sent over the socket.

        Return None if the other side can read this memory, or if the bytes are gone. Only the
        buffer's address is sent then.
        """
        if self.shares_memory:
            return None
        try:
            return buffer.view()
        except SerializationError:
            return None

    def _keep(
        self, count: int, frames: list[WireFrame], shared: Sequence[SharedBuffer]
    ) -> None:
        nbytes = sum(map(size_of, frames))
        self._kept.append((self.number, count, nbytes, frames, shared))
        self.kept_bytes += nbytes

    def acknowledge(self, number: int) -> None:
        """Drop the kept envelopes up to `number`, which the other side has acknowledged."""
        kept = self._kept
        while kept and kept[0][0] <= number:
            _, count, nbytes, _, _ = kept.popleft()
            self.kept_bytes -= nbytes
            if count > self.acknowledged_count:
                self.acknowledged_count = count

    def forget(self) -> None:
        """Drop all envelopes that were kept for resending, even the unacknowledged ones.

        This is for messages that a new controller must not get again.
        """
        self.acknowledge(self.number)

    def resend(self, received: int) -> list[list[WireFrame]]:
        """Return the frames of each envelope to send again after a connection has broken.

        `received` is the number of the last envelope that the other side has got.
        """
        return [frames for number, _, _, frames, _ in self._kept if number > received]

    def restart(self, first: Sequence[Item] = (), start: int = 0) -> list[list[WireFrame]]:
        """Renumber the unacknowledged envelopes for a new process on the other side.

        Return the frames of each envelope, which the caller must send.

        Parameters
        ----------
        first
            Messages that the new process must get first, in a separate envelope.
        start
            The new numbers begin after this one; see `Receiver.restart`.
        """
        kept = list(self._kept)
        self._kept.clear()
        self.number, self.kept_bytes = start, 0
        if first:
            self.number += 1
            messages = [message for message, _ in first]
            self._make(0, 0, messages, [each for _, buffers in first for each in buffers])
        for _, count, _, frames, shared in kept:
            self.number += 1
            raw = decode_raw(view_of(frames[0]))
            frames[0] = _encoder.encode((self.number, 0, raw.messages, raw.shared))
            self._keep(count, frames, shared)
        return [frames for _, _, _, frames, _ in self._kept]

    @property
    def kept_count(self) -> int:
        """How many envelopes of messages were sent, but not yet acknowledged by the peer."""
        return len(self._kept)

    def kept_messages(self) -> Iterator[msgspec.Raw]:
        """Yield the encoded list of messages of each sent envelope that is unacknowledged."""
        for _, _, _, frames, _ in self._kept:
            yield decode_raw(view_of(frames[0])).messages


class Receiver:
    """Counts the envelopes that arrive from another process, to accept each once and in order.

    This also tracks which number to acknowledge.

    Parameters
    ----------
    settles
        Whether an accepted envelope may be acknowledged at once. If not, that waits for a call
        of `settle`, for example until its content is stored.
    """

    def __init__(self, *, settles: bool = False) -> None:
        self._settles = settles
        self.start = 0  # the first envelope has this number plus 1
        self.received = 0  # number of the last accepted envelope
        self.settled = 0  # the other side need not keep envelopes up to this number
        self.acked = 0  # the last number that was acknowledged to the sender

    def accept(self, number: int) -> bool:
        """Return whether to handle the envelope with this number; if so, count it as received.

        Only the next in sequence is accepted. Any other is a duplicate or comes too early, and
        must be dropped, so that each message is handled once and in order. Number 0 marks
        greetings and bare acknowledgements, and is always accepted.
        """
        if number == self.received + 1:
            self.received = number
            if self._settles:
                self.settled = number
            return True
        return number == 0

    def settle(self, number: int | None = None) -> None:
        """Allow the envelopes up to `number` to be acknowledged; None means all received ones.

        The sender then no longer keeps them, so call this only when their content is safe.
        """
        if number is None:
            number = self.received
        if number > self.settled:
            self.settled = number

    def take_ack(self) -> int:
        """Return the number of the last envelope whose receipt may be confirmed to its sender.

        The caller must put it into its next transmission, because it counts as sent from here
        on.
        """
        self.acked = self.settled
        return self.acked

    def repeat_ack(self) -> None:
        """Mark the last acknowledgement as unsent, so that it goes out again after a reconnect.

        It may have been lost with the old connection.
        """
        self.acked = 0

    @property
    def unsent_ack_count(self) -> int:
        """How many received envelopes could be acknowledged, but have not been yet."""
        return self.settled - self.acked

    def restart(self, start: int = 0) -> None:
        """Expect a new process on the other side, whose first envelope is `start` + 1.

        Each process starts at a different number. So a late envelope from the previous process
        is not accepted.
        """
        self.start = self.received = self.settled = self.acked = start
