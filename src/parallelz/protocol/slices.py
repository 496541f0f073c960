"""The items of a slice: consecutive tasks of a map that travel in one message.

Each item is a payload of its own. So the controller can cut a slice anywhere without unpickling
it, an item that cannot be unpickled fails alone, and no two tasks share an object.

* A small item is bytes in the message.
* A larger one is a block in the next frame of the message, and ``b""`` stands in its place.
* The numbers of a ``range`` are not pickled at all; see `RangeCalls`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import cast, overload

import msgspec

from parallelz.protocol.buffers import Buffer

SLICE_COUNT_MAX = 1024
ITEM_BYTES_MAX = 1024 * 1024  # the history keeps every payload up to this size
RANGE_NUMBER_MAX = 2**62  # so that a number and a step fit into the integers of a database
_ONLY_BYTES = frozenset([bytes])

RANGE_CALL = b"\x80\x03(I0\n(I%d\nt}t."
"""The pickle of a call with one integer. It is text, so that SQL can create it, too."""


class RangeCalls(msgspec.Struct, frozen=True, gc=False):
    """The calls for the numbers of a range. It behaves like the list of their pickles."""

    start: int
    step: int
    length: int

    def __post_init__(self) -> None:
        """Refuse a range that would take long to expand, or that a database cannot store."""
        if not (0 <= self.length <= SLICE_COUNT_MAX and self.step and fits(self.numbers)):
            raise ValueError("a slice has an invalid range")

    @classmethod
    def of(cls, numbers: range) -> RangeCalls:
        """Return the calls for these numbers."""
        return cls(numbers.start, numbers.step, len(numbers))

    @property
    def numbers(self) -> range:
        """The argument of each call."""
        return range(self.start, self.start + self.step * self.length, self.step)

    def __len__(self) -> int:
        return self.length

    def __iter__(self) -> Iterator[bytes]:
        return map(RANGE_CALL.__mod__, self.numbers)

    @overload
    def __getitem__(self, key: int) -> bytes: ...
    @overload
    def __getitem__(self, key: slice) -> RangeCalls: ...
    def __getitem__(self, key: int | slice) -> bytes | RangeCalls:
        if isinstance(key, slice):
            return RangeCalls.of(self.numbers[key])
        return RANGE_CALL % self.numbers[key]


def fits(numbers: range) -> bool:
    """Return whether the numbers of a range are small enough for `RangeCalls`."""
    return max(abs(numbers.start), abs(numbers.stop), abs(numbers.step)) <= RANGE_NUMBER_MAX


def inline_bytes(items: Sequence[bytes] | RangeCalls) -> int:
    """Return how many bytes items take in their message."""
    return 0 if isinstance(items, RangeCalls) else sum(map(len, items))


def check_frame_count(items: list[bytes] | RangeCalls, frame_count: int) -> None:
    """Raise ValueError if a message has frames, but not one for each empty item."""
    if frame_count and (isinstance(items, RangeCalls) or items.count(b"") != frame_count):
        raise ValueError("a slice has frames for other items")


def with_frames(items: Sequence[bytes], frames: Sequence[Buffer]) -> list[Buffer]:
    """Return the items of a message with each frame in its place."""
    if not frames:
        return [*items]
    rest = (memoryview(frame) if type(frame) is bytes else frame for frame in frames)
    return [item or next(rest) for item in items]


def without_frames(items: list[Buffer]) -> tuple[list[bytes], list[Buffer]]:
    """Return the items for a message, and its frames. Only bytes can be in a message."""
    if _ONLY_BYTES.issuperset(map(type, items)):
        return cast("list[bytes]", items), []
    inline = [item if type(item) is bytes else b"" for item in items]
    return inline, [item for item in items if type(item) is not bytes]


def payload_of(item: Buffer, head: bytes = b"") -> tuple[bytes, Sequence[Buffer]]:
    """Return the data and the frames of an item that travels alone.

    Parameters
    ----------
    head
        The common prefix of all small items in its message.
    """
    return (head + item, ()) if type(item) is bytes else (b"", (item,))
