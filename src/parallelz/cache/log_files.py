"""The format of the files in which the cache and saved maps keep their records.

Only one process appends to a file. Each record has a key and checksums, so a reader skips one
that is damaged or was cut off by a kill.
"""

from __future__ import annotations

import contextlib
import struct
import zlib
from collections.abc import Iterable, Iterator, Sequence
from io import BufferedReader
from pathlib import Path
from typing import BinaryIO, NamedTuple

from parallelz.protocol.buffers import Frame
from parallelz.system.files import open_fd
from parallelz.system.files.privacy import access_of

_MAGIC = b"\x93PZ\x01"
# The magic, the key, the number of frames, the length and checksum of the body, and the
# checksum of all that. A body has the lengths of the frames, the frames, and the data.
_HEADER = struct.Struct("<4s16sIQII")
_CHECKED = struct.Struct(_HEADER.format[:-1])
_CHECKED_BYTES = _CHECKED.size
_SEARCH_BYTES = 1024 * 1024

HEADER_BYTES = _HEADER.size

AUXILIARY = b"\0aux"
"""The end of the keys of records that do not count as results."""

Stored = tuple[bytes, Sequence[Frame]]
"""A pickled result: its data and its frames."""


class Location(NamedTuple):
    """The file and position of a stored result or call, with its size and checksum.

    `frame_count` is its number of separate buffers.
    """

    file: str
    offset: int
    frame_count: int
    nbytes: int
    checksum: int


def records_in(
    file: BufferedReader, name: str, offset: int, size: int, *, skipped: bytes | tuple[()] = ()
) -> Iterator[tuple[bytes, Location]]:
    """Yield the key and location of each record in a log file, from `offset` to `size`.

    At each yield, the file is positioned at the record's content. `name` is the file name to
    put into the locations. Records with a damaged header are skipped, and so are those whose
    keys end with `skipped`.
    """
    file.seek(offset)
    while len(header := file.read(_HEADER.size)) == _HEADER.size:
        _, key, frame_count, nbytes, checksum, header_checksum = _HEADER.unpack(header)
        if zlib.crc32(header[:_CHECKED_BYTES]) != header_checksum or not nbytes:
            offset = _seek_magic(file, offset + 1)
            continue
        start = offset + _HEADER.size
        if start + nbytes > size:
            return  # its writer is still at work, or was killed
        if not key.endswith(skipped):
            # This saves the time of a constructor in Python.
            yield key, tuple.__new__(Location, (name, start, frame_count, nbytes, checksum))
        offset = file.seek(start + nbytes)


def pieces_of(key: bytes, data: bytes, frames: Sequence[Frame]) -> list[Frame]:
    """Return the buffers to append to a log file in order to store `data` under `key`.

    They are a header with checksums, the `frames` and `data`; the content is not copied.
    """
    if not frames:
        checked = _CHECKED.pack(_MAGIC, key, 0, len(data), zlib.crc32(data))
        return [checked + zlib.crc32(checked).to_bytes(4, "little"), data]
    views = [memoryview(frame).cast("B") for frame in frames]
    body: list[Frame] = [struct.pack(f"<{len(views)}Q", *map(len, views)), *views, data]
    checked = _CHECKED.pack(_MAGIC, key, len(frames), sum(map(len, body)), _checksum(body))
    return [checked + zlib.crc32(checked).to_bytes(4, "little"), *body]


def read_body(file: BinaryIO, location: Location) -> Stored | None:
    """Read the data and frames of a log file's record; return None if they are damaged.

    The file must already be positioned at `location`.
    """
    table = file.read(8 * location.frame_count)
    lengths = [length for (length,) in struct.iter_unpack("<Q", table[: len(table) // 8 * 8])]
    data_bytes = location.nbytes - len(table) - sum(lengths)
    if data_bytes < 0:
        file.read(location.nbytes - len(table))  # a stream must reach the next body
        return None
    frames = [file.read(length) for length in lengths]
    data = file.read(data_bytes)
    return (data, frames) if _checksum([table, *frames, data]) == location.checksum else None


def _checksum(pieces: Iterable[Frame]) -> int:
    checksum = 0
    for piece in pieces:
        checksum = zlib.crc32(piece, checksum)
    return checksum


def _seek_magic(file: BufferedReader, offset: int) -> int:
    """Move to the next marker that begins a record, from `offset` on; return its offset.

    If there is no marker, move to the end.
    """
    while True:
        file.seek(offset)
        block = file.read(_SEARCH_BYTES)
        if (place := block.find(_MAGIC)) >= 0:
            return file.seek(offset + place)
        if len(block) < _SEARCH_BYTES:
            return file.tell()
        offset += len(block) - len(_MAGIC)


def open_own(path: Path) -> BufferedReader:
    """Open a file for reading; raise PermissionError if another user could have written it.

    Cached results and saved maps are unpickled, which can run any code. So the file must belong
    to this user, and nobody else may have the right to write it.
    """
    file = open(path, "rb", opener=open_fd)  # noqa: SIM115
    access = access_of(file.fileno())
    if not access.is_ours or access.others_may_write:
        file.close()
        raise PermissionError(f"another user could have written {path}")
    return file


@contextlib.contextmanager
def removed_if_empty(path: Path) -> Iterator[None]:
    """Return a context manager that deletes `path` if writing fails and leaves it empty.

    On a full disk, each result that is to be saved would otherwise leave an empty file. The
    OSError is raised again.
    """
    try:
        yield
    except OSError:
        with contextlib.suppress(OSError):
            if not path.stat().st_size:
                path.unlink()
        raise
