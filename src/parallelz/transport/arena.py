"""The memory that one process shares with the others on its host.

A buffer is written once, and every process on the host reads it in place. Segments are reused,
because writing into used memory is several times faster than into new memory, which the kernel
must find and clear first. The items of a map are too small for a segment each, so they are
*packed*: appended to one segment until it is full.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import logging
import math
import os
import shutil
import threading
import time
from collections import deque
from collections.abc import Iterable, Sequence
from pathlib import Path

from parallelz import settings
from parallelz.ids import SessionId
from parallelz.protocol.buffers import Buffer, Frame, SharedBuffer, SharedRef, size_of, view_of
from parallelz.protocol.connection import ConnectionInfo
from parallelz.system.calls import write_parts
from parallelz.system.files import open_fd, write_at
from parallelz.system.files.descriptors import may_keep_another
from parallelz.system.files.file_locks import lock, open_directory, try_lock, unlock
from parallelz.system.files.mounts import mount_of
from parallelz.system.files.privacy import make_private_dir
from parallelz.system.memory.limits import physical_bytes
from parallelz.transport.shared_memory import (
    DATA_START,
    HEADER,
    MAGIC,
    Lease,
    Leases,
    directory_for,
)

logger = logging.getLogger(__name__)

SEGMENTS_COUNT_MAX = 512  # because the search for a free one tries them all
UNUSED_S = 1.0
"""A segment that has been unused for this long is returned to the system."""

PACKED_UNUSED_S = 3.0  # the same for packed items, because the next map often follows
PACKED_BYTES = 4 * 1024 * 1024  # the size of a segment for packed items
ALIGNMENT = 64
WRITE_BYTES = 64 * 1024 * 1024  # in one call, so that other threads get a turn
USED_MAX = 0.5  # share of the file system that all processes together may use


class _Segment:
    """One file in the shared memory of this process. It is reused when nobody reads it."""

    def __init__(self, number: int, path: Path) -> None:
        self.number = number
        self.path = path
        self.fd = open_fd(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        self.nbytes = 0
        self.is_packed = False
        self.idle_since_s = 0.0

    def begin(self, generation: int) -> None:
        """Mark this locked file as having new content, and unlock it.

        `generation` numbers the content, so that a reader of the earlier one notices the
        change.
        """
        write_at(self.fd, HEADER.pack(MAGIC, generation), 0)
        os.ftruncate(self.fd, self.nbytes)  # readers may map it before it is full
        unlock(self.fd)

    def holds(self, nbytes: int) -> bool:
        """Return whether this file of shared memory still exists, and can take `nbytes`.

        Another process may have removed it, and readers could then no longer open it.
        """
        return nbytes <= self.nbytes and os.fstat(self.fd).st_nlink > 0

    def write(self, position: int, views: Iterable[memoryview]) -> list[int]:
        """Copy buffers into this shared memory file at `position`; return their offsets.

        Each one after the first starts at a multiple of `ALIGNMENT` bytes.
        """
        offsets = []
        for view in views:
            offsets.append(position)
            while view.nbytes:
                count = write_at(self.fd, view[:WRITE_BYTES], position)
                position, view = position + count, view[count:]
            position += -position % ALIGNMENT
        return offsets

    def remove(self) -> None:
        """Delete the file; the system frees the memory when its last reader has closed it."""
        self.path.unlink(missing_ok=True)
        os.close(self.fd)


class HeldSegment:
    """Keeps a file of shared memory from being reused while anything refers to this object."""

    __slots__ = ("_owner", "_released", "end", "generation", "segment")

    def __init__(
        self, owner: SessionId, segment: _Segment, generation: int, released: deque[_Segment]
    ) -> None:
        self._owner = owner
        self.segment = segment
        self._released = released
        self.generation = generation
        self.end = DATA_START  # of the part that is in use

    def __del__(self) -> None:
        self._released.append(self.segment)

    def append(self, data: bytes | Sequence[Frame]) -> int:
        """Write data behind the part in use, and return the new end; 0 if there is no room.

        The end is an offset in bytes. A failed write also returns 0.
        """
        nbytes = len(data) if type(data) is bytes else sum(map(len, data))  # type: ignore[arg-type]
        segment, start = self.segment, self.end
        if (end := start + nbytes) > segment.nbytes:
            return 0
        self.end = end  # at once, because a destructor or signal handler may append, too
        try:
            if type(data) is bytes:
                return end if write_at(segment.fd, data, start) == nbytes else 0
            return end if write_parts(segment.fd, data, start) == end else 0  # type: ignore[arg-type]
        except OSError:
            return 0

    def buffer(self, start: int, end: int) -> SharedBuffer:
        """Return the bytes from `start` to `end` of this file as a buffer in shared memory.

        Nothing is copied, and the file is not reused while the buffer exists.
        """
        where = (self._owner, self.segment.number, self.generation)
        return SharedBuffer(SharedRef(*where, start, end - start), self)

    def view(self, ref: SharedRef) -> memoryview:
        """Return a view of the bytes at the location `ref` in this file of shared memory."""
        return Lease(self.segment.path, self.generation).view(ref)

    def own_views(self, refs: Sequence[SharedRef]) -> list[memoryview]:
        """Return the bytes of buffers in the segment, for one reader who may change them.

        The views are copy-on-write, so the changes reach neither the file nor other processes.
        """
        return Lease(self.segment.path, self.generation).own_views(refs)


class Arena:
    """The shared memory into which this process writes large buffers for others on its host.

    Several threads may use this.

    Parameters
    ----------
    directory
        The cluster's directory in shared memory. None: this process shares nothing, so the
        arena never has room.
    session_id
        The session that owns the arena.
    bytes_max
        The most memory that it may use. None: until half of a file system in memory is full;
        on a disk, half of its free space or of the memory, whichever is less.

    Attributes
    ----------
    leases
        What this process reads from the arenas of others; None if it shares nothing.
    """

    def __init__(
        self, directory: Path | None, session_id: SessionId, bytes_max: int | None = None
    ) -> None:
        self.leases = None if directory is None else Leases(directory)
        self._directory = directory or Path(os.devnull)
        self._path = self._directory / session_id
        self._session_id = session_id
        self._bytes_max = bytes_max
        self._lock = threading.RLock()  # guards the attributes below
        self._written = threading.Condition(self._lock)
        self._is_changing = False  # whether a thread has the lock to take or free segments
        self._writers: set[int] = set()  # ids of threads that are writing into a segment
        self._fds: list[int] = []
        self._segments: dict[int, _Segment] = {}
        self._idle: list[_Segment] = []
        self._released: deque[_Segment] = deque()
        self._packing: HeldSegment | None = None  # the segment that gets the next packed item
        self._packed = (0, 0)  # its generation and its end at the last `tick`
        self._packed_s = 0.0  # since when these are the same
        self._numbers = itertools.count()
        self._generations = itertools.count(1)
        self._is_closed = directory is None
        self._has_warned = False

    @classmethod
    def of(cls, info: ConnectionInfo, session_id: SessionId) -> Arena:
        """Return this process's shared memory for a cluster, within the user's size limit."""
        bytes_max = settings.shared_memory_bytes_max()
        return cls(None if bytes_max == 0 else directory_for(info), session_id, bytes_max)

    @property
    def used_count(self) -> int:
        """About how many of its files in shared memory this process still needs."""
        return len(self._segments) - len(self._idle) - len(self._released)

    def copy_in(self, buffers: Sequence[Buffer]) -> Sequence[Buffer]:
        """Copy buffers into shared memory if they are large enough and there is room.

        Returns
        -------
        sequence of Buffer
            The copies, so that the originals may change; or `buffers` themselves.
        """
        total = sum(map(size_of, buffers))
        if total <= settings.PAYLOAD_BYTES_MAX or self._is_closed:
            return buffers
        if any(isinstance(buffer, SharedBuffer) for buffer in buffers):
            return buffers
        views = [view_of(buffer).cast("B") for buffer in buffers]
        return self._write(views, total + ALIGNMENT * len(views)) or buffers

    def pack(self, parts: Sequence[Frame]) -> SharedBuffer | None:
        """Copy the pickled items of a map into a file of shared memory that many others use.

        Return them as one buffer, or None if there is no room.
        """
        with self._lock:
            if (held := self.room_for(nbytes := sum(map(len, parts)))) is None:
                return None
            if end := held.append(parts):
                return held.buffer(end - nbytes, end)
        self._warn("it cannot be written")
        return None

    def room_for(self, nbytes: int) -> HeldSegment | None:
        """Return a file of shared memory with room to append `nbytes`; None if there is none.

        Only one thread may append to it.
        """
        with self._lock:
            held = self._packing
            if held is None or not held.segment.holds(held.end + nbytes):
                try:
                    held = self._packing = self._begin(max(DATA_START + nbytes, PACKED_BYTES))
                except OSError as error:
                    self._warn(str(error))
                    return None
                if held is not None:
                    held.segment.is_packed = True
            return held

    def _write(self, views: Sequence[memoryview], nbytes: int) -> list[SharedBuffer]:
        """Copy buffers into a file of shared memory of their own, and return the copies.

        `nbytes` is their total size, with padding. Return [] if there is no room or the write
        fails.
        """
        try:
            with self._lock:
                held = self._begin(DATA_START + nbytes)
                if held is None:
                    return []
                self._writers.add(threading.get_ident())
            try:  # without the lock, because this may take long; the file stays open
                offsets = held.segment.write(DATA_START, views)
            finally:
                with self._lock:
                    self._writers.discard(threading.get_ident())
                    if self._is_closed:
                        self._written.notify_all()
        except OSError as error:
            self._warn(str(error))
            return []
        spans = zip(offsets, views, strict=True)
        return [held.buffer(offset, offset + view.nbytes) for offset, view in spans]

    def _begin(self, nbytes: int) -> HeldSegment | None:
        """Return an empty file of shared memory for `nbytes`, or None if there is no room."""
        if self._is_changing:  # a destructor interrupts this thread and sends data
            return None
        self._is_changing = True
        try:
            segment = self._take(nbytes)
        finally:
            self._is_changing = False
        if segment is None:
            return None
        generation = next(self._generations)
        try:
            segment.begin(generation)
        except BaseException:
            self._drop(segment)
            raise
        return HeldSegment(self._session_id, segment, generation, self._released)

    def _take(self, nbytes: int) -> _Segment | None:
        """Return a locked file of shared memory for `nbytes`, or None if there is no room."""
        if self._is_closed:
            return None
        self._collect()
        # The latest first, so that spare ones stay idle until they are removed.
        fitting = [each for each in self._idle[::-1] if nbytes <= each.nbytes <= 2 * nbytes]
        for segment in sorted(fitting, key=lambda each: each.nbytes):
            if try_lock(segment.fd):
                self._idle.remove(segment)
                if segment.holds(nbytes):
                    return segment
                self._drop(segment)
        if not self._has_room(nbytes):
            return None
        if not self._fds:
            self._open()
        number = next(self._numbers)
        segment = self._segments[number] = _Segment(number, self._path / str(number))
        segment.nbytes = nbytes
        lock(segment.fd)
        return segment

    def _open(self) -> None:
        make_private_dir(self._path, exist_ok=True)  # an attempt may have failed below
        cluster_fd = open_directory(self._directory)
        try:
            own_fd = open_directory(self._path)
        except OSError:
            os.close(cluster_fd)
            raise
        lock(cluster_fd, shared=True)
        lock(own_fd)
        self._fds = [cluster_fd, own_fd]

    def _has_room(self, nbytes: int) -> bool:
        if nbytes > self._left_bytes() or not self._may_add_segment():
            self._trim(math.inf)  # the idle segments have the wrong size
        left = self._left_bytes()
        if nbytes > left:
            self._warn(f"{nbytes} bytes are needed and {left} are left")
        elif not self._may_add_segment():
            self._warn(f"{len(self._segments)} large calls or results are in use at once")
        else:
            return True
        return False

    def _may_add_segment(self) -> bool:
        is_first = not self._segments
        return is_first or (
            len(self._segments) < SEGMENTS_COUNT_MAX and may_keep_another(self._fds[0])
        )

    @functools.cached_property
    def _is_in_memory(self) -> bool:
        """Whether the directory is on a file system in memory (tmpfs), and not on a disk.

        Its size does not tell, because a container's /dev/shm may be larger than the memory.
        """
        return mount_of(self._directory).type == "tmpfs"

    def _left_bytes(self) -> int:
        total, _, free = shutil.disk_usage(self._directory)
        used = sum(each.nbytes for each in self._segments.values())
        if total <= (physical := physical_bytes()) or self._is_in_memory:
            left = int(free - (1 - USED_MAX) * total)
        else:  # a disk, which other files may fill to any degree
            left = int(USED_MAX * min(free + used, physical)) - used
        if self._bytes_max is not None:
            left = min(left, self._bytes_max - used)
        return max(left, 0)

    def _warn(self, reason: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "! shared memory is at its limit (%s): from now on some large data is sent over"
                " sockets, which is slower (see %s)",
                reason,
                settings.SHARED_MEMORY_VARIABLE,
            )

    def _collect(self) -> None:
        while self._released:
            segment = self._released.popleft()
            extra_s = PACKED_UNUSED_S - UNUSED_S if segment.is_packed else 0.0
            segment.idle_since_s = time.monotonic() + extra_s
            self._idle.append(segment)

    def tick(self, now_s: float) -> float:
        """Free shared memory that has been unused for a while; return when to call again."""
        if (packing := self._packing) is not None:
            if self._packed != (packing.generation, packing.end):
                self._packed, self._packed_s = (packing.generation, packing.end), now_s
            elif now_s - self._packed_s >= UNUSED_S:
                self._packing = None
            del packing
        if not (self._released or self._idle or self._packing):
            return now_s + 3600.0
        with self._lock:
            if self._is_changing:  # as in `_begin`
                return now_s + UNUSED_S
            self._is_changing = True
            try:
                self._collect()
                self._trim(now_s - UNUSED_S)
            finally:
                self._is_changing = False
            return now_s + (UNUSED_S if self._idle or self._packing else 3600.0)

    def _trim(self, before_s: float) -> None:
        """Remove the files of shared memory that have been unused since `before_s`."""
        for segment in list(self._idle):
            if segment.idle_since_s <= before_s and try_lock(segment.fd):
                self._idle.remove(segment)
                self._drop(segment)

    def _drop(self, segment: _Segment) -> None:
        self._segments.pop(segment.number, None)
        segment.remove()

    def close(self) -> None:
        """Stop sharing memory, and remove this process's files that nobody is reading.

        The controller removes the others later.
        """
        if self.leases is not None:
            self.leases.close()
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
            # An interrupt may have kept this thread from leaving them.
            self._written.wait_for(lambda: self._writers <= {threading.get_ident()})
            self._packing = None
            self._collect()
            self._trim(math.inf)
            with contextlib.suppress(OSError):  # not empty, or never created
                self._path.rmdir()
            self._close_segments()

    def disown(self) -> None:
        """Close the files in a forked child, whose parent keeps using the arena.

        The child closes only its inherited descriptors and deletes nothing. Otherwise it would
        keep the parent's locks alive, or write into memory that the parent uses.
        """
        self._is_closed = True
        self._packing = None
        self._close_segments()

    def _close_segments(self) -> None:
        for fd in [*self._fds, *(segment.fd for segment in self._segments.values())]:
            os.close(fd)
        self._fds.clear()
        self._segments.clear()
        self._idle.clear()
