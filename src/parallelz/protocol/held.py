"""What stands in a message for a large buffer that is held on a host, or is missing.

All buffers of a payload together are one *value*, a block of bytes with a key that nobody can
guess. Each buffer is replaced by a *marker*, a tiny frame that gives its position in that
block. So messages, the crash log and the history carry such a payload like any small one. Real
frames are much larger than markers, so user data is never mistaken for one.

A process that has no memory for a buffer replaces it by `missing`. Otherwise the connection
would break, and the sender would resend the message forever. So the rest of the message
arrives, and whoever needs the buffer gets an error.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from parallelz.ids import SessionId, TaskId, session_of
from parallelz.protocol.buffers import Buffer, size_of, view_of

ALIGNMENT = 64
KEY_LENGTH_MAX = 200
RERUN_MARK = "+"  # a task that is run again has a session "<client>+<serial>"

_MAGIC = bytes.fromhex("00d41b7e52c9a8f3605e97b1c02a4df8")
_HEAD = struct.Struct(f"<{len(_MAGIC)}sQQQ")

# Drawn at random, so that no data of users begin like this.
_MARK = bytes.fromhex("00f1c2e59ab84d3f76107bd0a9e66c5823d4915e0fb7")
_SIZE = struct.Struct("<Q")
_MARKED_BYTES = len(_MARK) + _SIZE.size


class Marker(NamedTuple):
    """A small reference that a message carries instead of a large buffer held on a host.

    The buffer is the `nbytes` at `offset` in the value `key`, which has `value_bytes` in all.
    """

    key: str
    value_bytes: int
    offset: int
    nbytes: int

    def encode(self) -> bytes:
        """Return the bytes that a message carries instead of the large buffer."""
        return _HEAD.pack(_MAGIC, *self[1:]) + self.key.encode()


def marker_in(buffer: Buffer) -> Marker | None:
    """Decode a buffer if it is a reference to data held on a host; return None if not."""
    if not isinstance(buffer, bytes | bytearray | memoryview):
        return None
    if not _HEAD.size < size_of(buffer) <= _HEAD.size + KEY_LENGTH_MAX:
        return None
    magic, *position = _HEAD.unpack_from(buffer)
    key = bytes(buffer[_HEAD.size :]).decode(errors="replace")
    return Marker(key, *position) if magic == _MAGIC and is_key(key) else None


def first_marker(buffers: Sequence[Buffer]) -> Marker | None:
    """Return the reference in a payload's first buffer; None if it has the data itself."""
    return marker_in(buffers[0]) if buffers else None


def markers_for(key: str, buffers: Sequence[Buffer]) -> list[Marker]:
    """Return the position of each buffer when all are stored together as the value `key`."""
    positions, end = [], 0
    for nbytes in map(size_of, buffers):
        offset = end + -end % ALIGNMENT
        positions.append((offset, nbytes))
        end = offset + nbytes
    return [Marker(key, end, *position) for position in positions]


def key_of(task_id: str, secret: str) -> str:
    """Return the key under which a host holds a task's result.

    `secret` is a random string that keeps others from guessing the key.
    """
    return f"{task_id}.{secret}"


def task_of(key: str) -> TaskId:
    """Return the id of the task whose large result a host holds under this key.

    A key is the task's id, a dot and a random secret.
    """
    return TaskId(key.rpartition(".")[0])


def owner_of(key: str) -> SessionId:
    """Return the client for which the result with this key was computed."""
    return SessionId(session_of(task_of(key)).partition(RERUN_MARK)[0])


def is_key(text: str) -> bool:
    """Return whether a text can be a key, and therefore safely names a file."""
    is_plain = text.isascii() and text.isprintable() and "/" not in text
    return is_plain and "." in text[1:] and text[0] != "." and len(text) <= KEY_LENGTH_MAX


def missing(nbytes: int) -> bytes:
    """Return what stands for a buffer of `nbytes` that did not fit into the memory."""
    return _MARK + _SIZE.pack(nbytes)


def check_present(buffers: Iterable[Buffer]) -> None:
    """Raise an error if one of these buffers is only a placeholder for the data.

    It is LookupError if the data has stayed on another host, and MemoryError if it did not fit
    into the memory of a process on its way.
    """
    for buffer in buffers:
        if marker_in(buffer) is not None:
            raise LookupError("this result is large, and stayed on the host that computed it")
        if size_of(buffer) == _MARKED_BYTES and view_of(buffer)[: len(_MARK)] == _MARK:
            (nbytes,) = _SIZE.unpack(view_of(buffer)[len(_MARK) :])
            raise MemoryError(
                f"{nbytes:,} bytes did not fit into the memory of a process on their way; see"
                " `ulimit -v`"
            )


class ValueBytes:
    """Reads any range of a large value that this process has in memory, to send it in pieces.

    A *value* is all buffers of one argument or result, seen as a single block in which each
    begins at an aligned offset. `buffers` are these buffers, or one block with all of them.
    """

    def __init__(self, buffers: Sequence[Buffer]) -> None:
        self.buffers = buffers
        self._offsets = [marker.offset for marker in markers_for("", buffers)]

    def part(self, offset: int, nbytes: int) -> memoryview:
        """Return up to `nbytes` from an offset on, as far as they lie in one buffer."""
        index = bisect_right(self._offsets, offset) - 1
        start = offset - self._offsets[index]
        return view_of(self.buffers[index]).cast("B")[start : start + nbytes]

    def read(self, offset: int, nbytes: int) -> bytes:
        """Return exactly `nbytes`, with zeros between the buffers."""
        parts: list[memoryview | bytes] = []
        end = offset + nbytes
        while offset < end:
            parts.append(self.part(offset, end - offset) or b"\0")
            offset += len(parts[-1])
        return b"".join(parts)

    def buffer(self, marker: Marker) -> memoryview:
        """Return the bytes of one buffer of this value; `marker` has its offset and size."""
        return self.part(marker.offset, marker.nbytes)
