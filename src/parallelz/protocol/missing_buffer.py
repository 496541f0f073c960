"""A placeholder for a large buffer that a process on the way has no memory for.

Without it, the connection would break, and the sender would resend the message forever. So the
rest of the message arrives, and whoever needs the buffer gets an error.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable

from parallelz.protocol.buffers import Buffer, size_of, view_of
from parallelz.protocol.held import marker_in

# Drawn at random, so that no data of users begin like this.
_MARK = bytes.fromhex("00f1c2e59ab84d3f76107bd0a9e66c5823d4915e0fb7")
_SIZE = struct.Struct("<Q")
_MARKED_BYTES = len(_MARK) + _SIZE.size


def missing(nbytes: int) -> bytes:
    """Return the placeholder for a buffer of this size."""
    return _MARK + _SIZE.pack(nbytes)


def check_present(buffers: Iterable[Buffer]) -> None:
    """Raise MemoryError or LookupError if something stands for one of these buffers."""
    for buffer in buffers:
        if marker_in(buffer) is not None:
            raise LookupError("this result is large, and stayed on the host that computed it")
        if size_of(buffer) == _MARKED_BYTES and view_of(buffer)[: len(_MARK)] == _MARK:
            (nbytes,) = _SIZE.unpack(view_of(buffer)[len(_MARK) :])
            raise MemoryError(
                f"{nbytes:,} bytes did not fit into the memory of a process on their way; see"
                " `ulimit -v`"
            )
