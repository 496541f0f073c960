"""Keeps copies of buffers in temporary files instead of memory."""

from __future__ import annotations

import mmap
import tempfile
import weakref
from typing import IO

FILE_BYTES = 256 * 1024 * 1024  # many copies share a file, because each file needs descriptors


class SpillFiles:
    """Appends copies to nameless files, each of which vanishes with the last copy in it.

    Only one thread may use it at a time.
    """

    def __init__(self) -> None:
        self._latest: tuple[IO[bytes], weakref.ref[mmap.mmap]] | None = None

    def copy(self, buffer: memoryview) -> memoryview:
        """Return a read-only copy of `buffer`. Raise OSError if the disk has no room."""
        file, mapping = self._file_with_room(buffer.nbytes)
        start, rest = file.tell(), buffer.cast("B")
        while rest:  # unlike a write to the mapping, this reports a full disk
            rest = rest[file.write(rest) :]
        return memoryview(mapping)[start : start + buffer.nbytes]

    def _file_with_room(self, nbytes: int) -> tuple[IO[bytes], mmap.mmap]:
        if self._latest is not None:
            file, mapping = self._latest[0], self._latest[1]()
            if mapping is not None and file.tell() + nbytes <= len(mapping):
                return file, mapping
        file = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115 - closed with its mapping
        try:
            file.truncate(max(nbytes, FILE_BYTES))
            mapping = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        except BaseException:
            file.close()
            raise
        weakref.finalize(mapping, file.close).atexit = False  # exit hooks may still submit
        self._latest = file, weakref.ref(mapping)
        return file, mapping
