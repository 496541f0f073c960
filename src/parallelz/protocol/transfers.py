"""The messages that move values between hosts, and the reader's side of a transfer.

Bytes move in one way only: the reader asks for pieces (`ReadPiece`), a few at a time, and gets
them in order (`Piece`). It asks the depot that has the value or, if it cannot reach that depot,
the controller, which forwards both messages. So a transfer needs little memory on the way, and
can continue from any other source where it broke.
"""

from __future__ import annotations

from typing import Literal

from parallelz.ids import SessionId, TaskId
from parallelz.protocol.messages import Message

PIECE_BYTES = 240 * 1024  # with its envelope, it fits into one frame on the network
WINDOW_COUNT = 16  # pieces that a reader has asked for and not received
NARROW_WINDOW_COUNT = 2  # for a transfer that should leave most of a shared link to others

Obstacle = Literal["unreachable", "missing", "full"]


class KeepResults(Message, frozen=True):
    """Controller to engine: leave large results of these tasks on your host.

    The engine then reports only a reference to each, so data that later tasks need does not
    travel through the controller and back. The tasks are `count` consecutive ones from
    `first_number` on.
    """

    session_id: SessionId
    first_number: int
    count: int
    is_required: bool = False  # if there is no room, ask for it instead of sending the result
    is_hopeless: bool = False  # in an answer to `RoomWanted`: no room can be made


class RoomWanted(Message, frozen=True):
    """Engine to controller, repeatedly: my host has no room for this large result.

    The result must stay on the host, so the engine waits while the controller tries to free
    `nbytes` there. Answered by `KeepResults`, which says if that is hopeless.
    """

    session_id: SessionId
    number: int
    nbytes: int


class CopyLost(Message, frozen=True):
    """Depot or engine to controller: the file of this value on my host cannot be read.

    The controller then stops counting on this copy, and must use another or treat the value as
    lost.
    """

    key: str
    cause: str


class DepotOpened(Message, frozen=True):
    """Depot to controller, after each `Welcome`: I am reachable here, and have these values.

    From this message, even a restarted controller learns where they are, and from which `url`
    other hosts can fetch them.
    """

    depot_id: str
    url: str  # where other depots can reach it; "": nowhere
    values: dict[str, int]  # as in `HoldValues`


class HoldValues(Message, frozen=True):
    """Depot or client to controller: I have complete copies of these values."""

    values: dict[str, int]  # their sizes, by key


class DepotMeasured(Message, frozen=True):
    """Depot to controller: how many bytes it holds on disk, and may hold in memory.

    It sends this when a number changes, so that the controller can tell when the host is
    getting full.
    """

    spilled_bytes: int
    memory_bytes_max: int


class DepotLeaving(Message, frozen=True):
    """Depot to controller: my host is leaving, so move my values. Answered by `StopEngine`.

    It keeps running while it waits for the answer, so that values of which it has the only copy
    are not lost.
    """


class FetchValue(Message, frozen=True):
    """Controller to depot or client: get a value, or the rest of it, from this source.

    The receiver asks `url` for pieces with `ReadPiece`, and reports with `FetchEnded`.
    """

    key: str
    nbytes: int
    url: str  # "": through the controller
    number: int  # of this order; the source has an earlier one, if it is still fetching itself
    is_second: bool = False  # the source has another reader, who should finish first


class FetchEnded(Message, frozen=True):
    """Depot or client to controller: the value has arrived, or why it has not.

    This answers `FetchValue`.
    """

    key: str
    number: int
    seconds: float = 0.0  # how long it took
    obstacle: Obstacle | None = None
    cause: str = ""


class DropValues(Message, frozen=True):
    """Controller to depot: delete these values, and stop fetching them."""

    keys: list[str]


class ReadPiece(Message, frozen=True):
    """Reader to source, perhaps through the controller: send this piece of a value.

    Answered by `Piece`.
    """

    key: str
    offset: int
    number: int  # of the reader's order
    reader: str = ""  # the controller adds it

    @property
    def parts(self) -> tuple[str, int, int, str]:
        return self.key, self.offset, self.number, self.reader


class Piece(Message, frozen=True):
    """Source to reader: the bytes at `offset` of a large value, in answer to `ReadPiece`.

    One without data says that the source lacks the value (`is_missing`), or is only a sign of
    life, so that a waiting reader does not give up.
    """

    key: str
    offset: int
    data: bytes = b""
    number: int = 0  # as in the question
    reader: str = ""
    is_missing: bool = False  # the source does not have this value


class CopyResult(Message, frozen=True):
    """Client to controller: I want a copy of this result. Answered by `FetchValue`.

    A large result may stay on the host that has computed it, until the user asks for it. The
    answer tells the client from where to download it.
    """

    task_id: TaskId
    key: str
    nbytes: int


class ResultLost(Message, frozen=True):
    """Controller to client: there is no copy of this result any more."""

    task_id: TaskId
    cause: str  # such as "was lost with the host n2"


class ResultReplaced(Message, frozen=True):
    """Controller to client: this result was lost, and running its task again gave this one."""

    task_id: TaskId
    data: bytes
    frame_count: int


class CheckResults(Message, frozen=True):
    """Controller to client: do you still need these large results that hosts hold for you?

    The client names those that it does not need in `ReleaseResults`, so that they can be freed.
    """

    keys: list[str]


class ReleaseResults(Message, frozen=True):
    """Client to controller: I no longer need these large results, so hosts may delete them."""

    keys: list[str]


class Download:
    """Tracks which pieces of a large value have been requested, and which have arrived.

    It does no I/O and holds no data.

    Attributes
    ----------
    order
        The latest order to fetch it.
    received_bytes
        All bytes before this offset have arrived.
    """

    def __init__(self, order: FetchValue) -> None:
        self.order = order
        self.received_bytes = self._asked_bytes = 0

    @property
    def is_complete(self) -> bool:
        return self.received_bytes >= self.order.nbytes

    @property
    def is_waiting(self) -> bool:
        """Whether a piece that was requested has not arrived yet.

        Only then does silence of the source mean that it may be unreachable, so only then may
        its timeout run.
        """
        return self._asked_bytes > self.received_bytes

    def redirect(self, order: FetchValue) -> None:
        """Continue from the source in a new `order`; missing pieces are requested again.

        The bytes that have arrived are kept, so a large transfer does not start over.
        """
        self.order = order
        self._asked_bytes = self.received_bytes

    def questions(self, window_count: int = WINDOW_COUNT) -> list[ReadPiece]:
        """Return the requests for pieces to send now; at most `window_count` may be open.

        The returned requests count as sent. Call this again whenever a piece has arrived: the
        window keeps the network busy, and limits how much of a large value is in transit.
        """
        start = max(self._asked_bytes, self.received_bytes)
        end = min(self.received_bytes + window_count * PIECE_BYTES, self.order.nbytes)
        offsets = range(start, end, PIECE_BYTES)
        self._asked_bytes = start + len(offsets) * PIECE_BYTES
        return [ReadPiece(self.order.key, offset, self.order.number) for offset in offsets]

    def is_denied(self, piece: Piece) -> bool:
        """Return whether a piece shows that its source lacks the value, or the end of it.

        Asking this source again is useless, so the caller needs another one.
        """
        is_short = 0 < len(piece.data) < piece_bytes(self.order.nbytes, piece.offset)
        return piece.is_missing or is_short

    def accept(self, piece: Piece) -> bool:
        """Count a piece if it is the next one; return whether the caller must store it.

        Duplicates, pieces out of order and pieces of the wrong size give False. They can arrive
        after a change of the source, and would corrupt the downloaded value.
        """
        nbytes = piece_bytes(self.order.nbytes, self.received_bytes)
        if piece.offset != self.received_bytes or not 0 < len(piece.data) == nbytes:
            return False
        self.received_bytes += nbytes
        return True


def piece_bytes(value_bytes: int, offset: int) -> int:
    """Return the size of the piece at `offset` of a value that has `value_bytes` bytes.

    Return 0 if the offset is outside the value.
    """
    return min(PIECE_BYTES, value_bytes - offset) if 0 <= offset < value_bytes else 0


ToReader = FetchValue | ReadPiece | Piece
"""What the controller sends to everybody who reads and holds values."""
FromReader = FetchEnded | HoldValues | ReadPiece | Piece
