"""Finds the messages in a stream of bytes.

On a Unix socket, a message is a header, the sizes of its frames, and the frames themselves.
Each frame after the first gets its own memory. So numpy finds its data aligned, and a buffer
that somebody keeps does not keep the rest of its message. Does no I/O.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

from parallelz.protocol.buffers import Frame, Pieces, WireFrame, new_block, size_of
from parallelz.protocol.missing_buffer import missing
from parallelz.transport.frames import PIECE_BYTES_MAX

WireMessage = tuple[Frame, list[WireFrame]]

HEADER = struct.Struct("<II")  # the size of the first frame, and how many others there are
SIZE_BYTES = 8  # of each of the others
READ_BYTES = 64 * 1024
FRAME_BYTES_MAX = 2**46  # more than any machine has; such a size is an error


def header_of(frames: Sequence[WireFrame]) -> bytes:
    """Return the header that precedes the frames of a message."""
    count = len(frames) - 1
    sizes = struct.pack(f"<{count}Q", *map(size_of, frames[1:]))
    return HEADER.pack(size_of(frames[0]), count) + sizes


class MessageReader:
    """Collects the bytes of one connection until a message is complete.

    Attributes
    ----------
    bytes_max
        Size of the largest message that is accepted; None: no limit.
    is_between
        Whether no message is incomplete.
    """

    def __init__(self, bytes_max: int | None = None) -> None:
        self.bytes_max = bytes_max
        self.is_between = True
        self._unread = b""  # the start of a message whose sizes are not complete
        self._sizes: list[int] = []  # of the frames that are missing, the last one first
        self._frames: list[WireFrame] = []
        # The frame that is being filled. It is empty if there is no memory for it.
        self._block: memoryview | None = None
        self._filled = 0

    @property
    def gap(self) -> memoryview | None:
        """Where to write what arrives next, if that is the rest of a large frame."""
        if self._block is None or len(self._block) - self._filled < READ_BYTES:
            return None
        return self._block[self._filled :]

    def fill(self, count: int) -> list[WireMessage]:
        """Consume `count` bytes that were written to `gap`; return the complete messages."""
        self._filled += count
        return self.feed(memoryview(b""))

    def feed(self, data: memoryview) -> list[WireMessage]:
        """Consume received bytes, and return the messages that are complete.

        Raises
        ------
        ValueError
            If a message is larger than allowed.
        MemoryError
            If there is no memory for the first frame. Others are replaced by `missing`.
        """
        if self._unread:
            data = memoryview(self._unread + data)
            self._unread = b""
        self.is_between = False
        messages: list[WireMessage] = []
        start, end = 0, len(data)
        while True:
            if self._sizes:
                start += self._fill_frames(data[start:])
                if self._sizes:
                    return messages
                first, *others = self._frames
                self._frames = []
                messages.append((first.view() if isinstance(first, Pieces) else first, others))
            if end - start < HEADER.size:
                break
            size, count = HEADER.unpack_from(data, start)
            begin = start + HEADER.size
            if not count and begin + size <= end:
                start = begin + size
                messages.append((bytes(data[begin:start]), []))
                continue
            if self.bytes_max is not None and size + SIZE_BYTES * count > self.bytes_max:
                raise ValueError("a message is too large")
            if end - begin < SIZE_BYTES * count:
                break
            self._expect([size, *struct.unpack_from(f"<{count}Q", data, begin)])
            start = begin + SIZE_BYTES * count
        self._unread = bytes(data[start:])
        self.is_between = not self._unread
        return messages

    def _expect(self, sizes: list[int]) -> None:
        bytes_max = FRAME_BYTES_MAX if self.bytes_max is None else self.bytes_max
        if sum(sizes) > bytes_max:
            raise ValueError("a message is too large")
        self._sizes = sizes[::-1]

    def _fill_frames(self, data: memoryview) -> int:
        """Copy data into the missing frames; return how much of it belonged to them."""
        start = 0
        while self._sizes:
            size = self._sizes[-1]
            if self._block is None:
                self._block, self._filled = _memory_for(size), 0
                if len(self._block) < size and not self._frames:
                    raise MemoryError(f"no memory for a message of {size:,} bytes")
            part = data[start : start + size - self._filled]
            if self._block:
                self._block[self._filled : self._filled + len(part)] = part
            start += len(part)
            self._filled += len(part)
            if self._filled < size:
                break
            block, self._block = self._block, None
            self._sizes.pop()
            if len(block) < size:
                self._frames.append(missing(size))
                continue
            self._frames.append(
                block if size < PIECE_BYTES_MAX else Pieces.of(block, PIECE_BYTES_MAX)
            )
        return start


def _memory_for(nbytes: int) -> memoryview:
    """Return writable memory, or none if there is not as much."""
    try:
        return new_block(nbytes)
    except (OSError, MemoryError):
        return memoryview(b"")
