"""A connected Unix socket that carries messages of several frames.

A message is a header, the sizes of its frames, and the frames themselves. Each frame after the
first gets its own memory. So numpy finds its data aligned, and a buffer that somebody keeps
does not keep the rest of its message.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
import time
from collections import deque
from collections.abc import Sequence

from parallelz.protocol.buffers import (
    PIECE_BYTES_MAX,
    Frame,
    Pieces,
    WireFrame,
    new_block,
    size_of,
)
from parallelz.protocol.held import missing
from parallelz.system.calls import PARTS_MAX
from parallelz.system.sockets import NO_SIGPIPE, WRITABLE, new_poller, peer_of, send_parts

JOINED_BYTES_MAX = 32 * 1024  # copying a small message costs less than a list of its parts
UNREAD_BYTES_MAX = 1024 * 1024  # that the system keeps until the other end reads; often less
READS_MAX = 32  # of one large frame in a row, so that other connections get their turn

_FULL = (errno.EAGAIN, errno.ENOBUFS, errno.ENOMEM)  # the system takes nothing now


WireMessage = tuple[Frame, list[WireFrame]]

HEADER = struct.Struct("<II")  # the size of the first frame, and how many others there are
SIZE_BYTES = 8  # of each of the others
READ_BYTES = 64 * 1024
FRAME_BYTES_MAX = 2**46  # more than any machine has; such a size is an error
# Each message needs these.
_HEADER_BYTES, _pack_header, _unpack_header = HEADER.size, HEADER.pack, HEADER.unpack_from


def header_of(frames: Sequence[WireFrame]) -> bytes:
    """Return the bytes that precede a message on a Unix socket: its frames' count and sizes."""
    count = len(frames) - 1
    sizes = struct.pack(f"<{count}Q", *map(size_of, frames[1:]))
    return HEADER.pack(size_of(frames[0]), count) + sizes


class MessageReader:
    """Reassembles whole messages from the bytes that arrive on one Unix socket.

    Attributes
    ----------
    bytes_max
        Size of the largest message that is accepted; None: no limit.
    is_between
        Whether the bytes so far end exactly at the end of a message.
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
        """The unfilled end of the large frame that is arriving, or None if little is missing.

        The socket can receive straight into this memory, which saves a copy. Report the number
        of bytes with `fill`.
        """
        if self._block is None or len(self._block) - self._filled < READ_BYTES:
            return None
        return self._block[self._filled :]

    def fill(self, count: int) -> list[WireMessage]:
        """Record that `count` bytes were received into `gap`; return the completed messages."""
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
            sizes = [size, *struct.unpack_from(f"<{count}Q", data, begin)]
            if sum(sizes) > (FRAME_BYTES_MAX if self.bytes_max is None else self.bytes_max):
                raise ValueError("a message is too large")
            self._sizes = sizes[::-1]
            start = begin + SIZE_BYTES * count
        self._unread = bytes(data[start:])
        self.is_between = not self._unread
        return messages

    def _fill_frames(self, data: memoryview) -> int:
        """Copy received bytes into the current message's frames; return how many were used.

        The remaining bytes belong to the next message.
        """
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
    """Allocate `nbytes` for an incoming frame; return an empty view if memory is short."""
    try:
        return new_block(nbytes)
    except OSError, MemoryError:
        return memoryview(b"")


class Stream:
    """One end of a Unix socket, which sends and receives whole messages without blocking.

    If an exception interrupts a call, such as one that a signal handler raises, part of a
    message may be lost. Then close the stream: links send again what did not arrive.

    Parameters
    ----------
    connected
        The socket; closing the stream closes it.
    buffer
        At least `READ_BYTES` for reading. Streams of one thread can share it.
    bytes_max
        See `MessageReader`.

    Attributes
    ----------
    fd
        What to poll.
    reader
        Holds the incomplete message.
    unsent
        The bytes that the kernel has not accepted yet. These are mostly the frames that the
        sending link keeps until they are acknowledged, so they take no memory of their own.
    """

    __slots__ = ("_buffer", "_pid", "_socket", "fd", "reader", "unsent")

    def __init__(
        self, connected: socket.socket, buffer: memoryview, bytes_max: int | None = None
    ) -> None:
        connected.settimeout(0)
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, UNREAD_BYTES_MAX)
        self._socket = connected
        self._buffer = buffer
        self._pid = os.getpid()
        self.fd = connected.fileno()
        self.reader = MessageReader(bytes_max)
        self.unsent: deque[memoryview] = deque()

    def peer(self) -> tuple[int, str]:
        """Return the process id and the user id of the process at the other end."""
        return peer_of(self._socket)

    def receive(self) -> list[WireMessage]:
        """Return the messages that are complete; the list may be empty.

        Raises
        ------
        BlockingIOError
            If nothing has arrived.
        OSError
            If the connection has ended, or what arrives is no message or does not fit into the
            memory.
        """
        reader, buffer = self.reader, self._buffer
        # Not `recv`, which takes and returns as much memory as might arrive.
        if reader.is_between:
            count = self._socket.recv_into(buffer)
            if count > _HEADER_BYTES:  # usually, it is one small message
                size, others_count = _unpack_header(buffer)
                if size == count - _HEADER_BYTES and not others_count:
                    return [(bytes(buffer[_HEADER_BYTES:count]), [])]
        else:
            gap = reader.gap
            if gap is not None:
                return self._fill(gap)
            count = self._socket.recv_into(buffer)
        if not count:
            raise ConnectionResetError("the other end was closed")
        try:
            return reader.feed(buffer[:count])
        except (ValueError, MemoryError) as error:
            raise ConnectionAbortedError(str(error)) from error

    def _fill(self, gap: memoryview) -> list[WireMessage]:
        """Receive into `gap`, the unfilled end of a large frame; return completed messages.

        This stops after `READS_MAX` reads, so that other connections get their turn.
        """
        reader = self.reader
        for _ in range(READS_MAX):
            count = self._socket.recv_into(gap)
            if not count:
                raise ConnectionResetError("the other end was closed")
            messages = reader.fill(count)
            rest = reader.gap
            if messages or rest is None:
                return messages
            gap = rest
        return []

    def send(self, frames: Sequence[WireFrame]) -> bool:
        """Send a message after the queued ones, as far as the kernel accepts it now.

        Returns
        -------
        bool
            Whether nothing is left; otherwise call `send_rest` when there is room.
        """
        first = frames[0]
        if self.unsent:
            self.append(frames)
            return False
        if len(frames) == 1 and type(first) is bytes and len(first) < JOINED_BYTES_MAX:
            joined = _pack_header(len(first), 0) + first
        else:
            self.append(frames)
            if sum(map(len, self.unsent)) >= JOINED_BYTES_MAX:
                return self.send_rest()
            joined = b"".join(self.unsent)
            self.unsent.clear()
        try:
            sent = self._socket.send(joined, NO_SIGPIPE)  # tasks may have reset that signal
        except OSError as error:
            if error.errno not in _FULL:
                raise
            sent = 0
        if sent < len(joined):
            self.unsent.append(memoryview(joined)[sent:])
            return False
        return True

    def append(self, frames: Sequence[WireFrame]) -> None:
        """Add a message and its header to the unsent bytes, without copying or sending it."""
        self.unsent.append(memoryview(header_of(frames)))
        for frame in frames:
            pieces: Sequence[Frame] = frame.pieces if isinstance(frame, Pieces) else [frame]
            self.unsent.extend(memoryview(each).cast("B") for each in pieces if size_of(each))

    def send_rest(self) -> bool:
        """Send queued bytes as far as the socket accepts them; return whether all are sent.

        This never blocks, so call it again when the socket is writable.
        """
        unsent = self.unsent
        while unsent:
            parts = [part for part, _ in zip(unsent, range(PARTS_MAX), strict=False)]
            try:
                sent = send_parts(self._socket, parts)
            except OSError as error:
                if error.errno not in _FULL:
                    raise
                return False
            while sent:
                part = unsent.popleft()
                if sent < len(part):
                    unsent.appendleft(part[sent:])
                    break
                sent -= len(part)
        return True

    def send_until(self, until_s: float) -> bool:
        """Keep sending the queued bytes until the monotonic time `until_s` at the latest.

        Return whether all were sent. Raise OSError if the connection has ended.
        """
        room = new_poller()
        room.register(self.fd, WRITABLE)
        while self.unsent:
            left_s = until_s - time.monotonic()
            if left_s <= 0 or not room.poll(left_s * 1000):
                return False
            self.send_rest()
        return True

    def close(self) -> None:
        """End the connection, even if a forked process has inherited it."""
        if self._pid == os.getpid():  # otherwise it is the connection of the parent
            with contextlib.suppress(OSError):  # the other end was faster
                self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()


def new_buffer() -> memoryview:
    """Return a scratch buffer of `READ_BYTES` into which a `Stream` reads from its socket."""
    return memoryview(bytearray(READ_BYTES))
