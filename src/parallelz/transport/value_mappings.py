"""Lets successive tasks of an engine use one mapping of a value, as long as none writes to it.

Mapping all pages of a large input can take a third of a short task's time. A task may change
its input, and the system then gives the mapping private pages. So a mapping is used again only
if nothing refers to it any more, and Linux shows that all its pages are still the file's.
"""

from __future__ import annotations

import mmap
import os
import sys
from collections.abc import Sequence

from parallelz.protocol.buffers import MappedFile, SharedRef
from parallelz.system.memory.mappings import SHOWS_WRITTEN_PAGES, is_unchanged

BYTES_RANGE = range(1024**2, 256 * 1024**2)  # larger ones could hold too many private pages
COUNT_MAX = 4


class _Kept:
    mapping: mmap.mmap | None = None  # None: the value was used only once
    unused_count = 0  # how many references it has while nobody uses it
    is_recent = True


class Mappings:
    """Keeps the memory mappings of large values that an engine has just read, for reuse.

    Any thread may use this.
    """

    def __init__(self) -> None:
        self._kept: dict[tuple[str, int], _Kept] = {}  # by key and inode

    def views(self, file: ValueFile, refs: Sequence[SharedRef]) -> list[memoryview]:
        """Return writable, copy-on-write views of the buffers `refs` in a value's file."""
        kept = self._kept.pop(file.identity, None)  # so that no other thread gets it meanwhile
        if kept is None:  # most values are read once, and their memory should be free at once
            views, kept = MappedFile.own_views(file, refs), _Kept()
        else:
            is_unused = sys.getrefcount(kept.mapping) == kept.unused_count
            if kept.mapping is None or not (is_unused and is_unchanged(kept.mapping)):
                kept.mapping = file.mapped(mmap.ACCESS_COPY)
                kept.unused_count = sys.getrefcount(kept.mapping)
            views, kept.is_recent = [file.part_of(kept.mapping, ref) for ref in refs], True
        if len(self._kept) < COUNT_MAX:
            self._kept[file.identity] = kept
        return views

    def forget(self, inode: int) -> None:
        """Drop the kept memory mapping of a deleted value, whose file has this `inode`.

        A mapping keeps its file locked, so the file could otherwise not be reused for another
        value.
        """
        for identity in [each for each in self._kept.copy() if each[1] == inode]:
            self._kept.pop(identity, None)

    def expire(self) -> None:
        """Drop the kept memory mappings of values that were not read since the last call."""
        for identity, kept in self._kept.copy().items():
            if not kept.is_recent:
                self._kept.pop(identity, None)
            kept.is_recent = False


class ValueFile(MappedFile):
    """The open file of a large input on this host, from which an engine's tasks read it."""

    def __init__(self, fd: int, key: str, mappings: Mappings) -> None:
        super().__init__(fd)
        status = os.fstat(fd)
        self.identity, self.nbytes = (key, status.st_ino), status.st_size
        self._mappings = mappings

    def own_views(self, refs: Sequence[SharedRef]) -> list[memoryview]:
        """Return a private, writable view of each part of this file that `refs` name."""
        may_keep = SHOWS_WRITTEN_PAGES and self.nbytes in BYTES_RANGE
        return self._mappings.views(self, refs) if may_keep else super().own_views(refs)
