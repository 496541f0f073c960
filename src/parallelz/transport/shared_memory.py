"""Memory that the processes on one host share: where it is, and how it is freed.

Each cluster has a directory in an in-memory file system. Each process that shares something has
an *arena* there, which is a directory, and each arena has *segments*, which are files::

    /dev/shm/parallelz-<cluster>/<session>/<segment>

No process has to announce its death. Locks (flock) belong to open files, and the kernel drops
them with the process:

* the owner of an arena holds an exclusive lock on its directory while it lives;
* a reader of a segment holds a shared lock on it while anything refers to its mapping;
* the owner reuses a segment when it gets the exclusive lock on it.

Each segment counts how often it was written (its *generation*), and a reader names the
generation that it means. So a reader may find that its data is gone, but never gets other data.

The controller removes the arenas of dead owners, and everything when it ends. If all processes
were killed at once, the next controller that starts removes what they left.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import mmap
import os
import shutil
import struct
import time
import weakref
from collections.abc import Callable, Iterator
from itertools import filterfalse
from pathlib import Path

from parallelz.protocol.buffers import (
    REMOVED_AT_LOGOUT,
    Buffer,
    Gone,
    MappedFile,
    SharedBuffer,
    SharedRef,
)
from parallelz.protocol.connection import ConnectionInfo
from parallelz.system.files import read_at
from parallelz.system.files.descriptors import SpareDescriptor
from parallelz.system.files.file_locks import lock, open_directory, try_lock
from parallelz.system.files.privacy import is_private, make_private_dir
from parallelz.system.memory.mappings import MAPS_FILES
from parallelz.transport.sockets import host_id

logger = logging.getLogger(__name__)

DATA_START = mmap.PAGESIZE
HEADER = struct.Struct("<8sQ")  # MAGIC, generation
MAGIC = b"parallz1"
OUT_OF_FILES = (errno.EMFILE, errno.ENFILE)
NEWBORN_S = 60.0
"""A younger directory is left alone, because its controller may be about to start."""


def make_directory(path: Path) -> bool:
    """Create a private directory for a cluster's large data; return whether it is usable.

    It may exist already. The result is False if it cannot be created, is open to others, or
    this system does not map such files. Without a directory in shared memory, large data is
    sent over sockets.
    """
    if not MAPS_FILES:
        return False
    try:
        make_private_dir(path, exist_ok=True)
    except OSError as error:
        logger.info("= no shared memory, large data is sent over sockets: %s", error)
        return False
    return is_usable(path)


def is_usable(path: Path) -> bool:
    """Return whether a directory is this user's, writable, and closed to everybody else.

    Anybody can create names in ``/dev/shm`` or ``/tmp``. So a directory there must pass this
    check before a cluster's data is put into it, or before it is deleted as a leftover.
    """
    return is_private(path) and os.access(path, os.W_OK)


def directory_for(info: ConnectionInfo) -> Path | None:
    """Return the directory through which this process shares memory with a cluster.

    Return None if the cluster has none, its controller is on another host, or the directory is
    not private to this user.
    """
    if not info.shared_memory or info.host_id != host_id():
        return None
    path = Path(info.shared_memory)
    return path if is_usable(path) else None


# -- reading ------------------------------------------------------------------------------


class Lease(MappedFile):
    """An open file of another process's shared memory, which cannot be reused while it lives.

    Parameters
    ----------
    path, generation
        The segment, and the generation that is expected in it.
    wait
        Whether to wait while another process holds its exclusive lock, which is short.

    Raises
    ------
    OSError
        If there is no such segment, or no more files can be opened.
    LookupError
        If the segment has been reused.
    """

    def __init__(self, path: Path | str, generation: int, *, wait: bool = True) -> None:
        super().__init__(os.open(path, os.O_RDONLY))
        if wait:
            lock(self.fd, shared=True)
        is_locked, expected = wait or try_lock(self.fd, shared=True), (MAGIC, generation)
        if not is_locked or HEADER.unpack(read_at(self.fd, HEADER.size, 0)) != expected:
            raise LookupError(f"{path} has been reused for other data")


class Leases:
    """Opens the large buffers that other processes on this host have put into shared memory.

    Each open file is locked (a *lease*), so that its owner does not reuse it while a buffer in
    it is needed. Buffers in the same file share one lease.

    Parameters
    ----------
    directory
        The cluster's directory in shared memory.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._spare = SpareDescriptor()
        self._leases: weakref.WeakValueDictionary[tuple[str, int, int], Lease] = (
            weakref.WeakValueDictionary()
        )

    def close(self) -> None:
        """Release the file descriptor that was reserved for opening shared memory.

        The reserve lets a process read a buffer even at its limit of open files. Buffers that
        were handed out stay valid, and their files close when they are gone.
        """
        self._spare.release()

    def take(self, ref: SharedRef) -> Buffer:
        """Return the buffer in shared memory that `ref` names, without a copy if possible.

        The bytes do not change while anything refers to them. If they are gone already, reading
        the buffer raises an error that says so.
        """
        return self.hold(ref, wait=True)

    def hold(self, ref: SharedRef, *, wait: bool = False) -> Buffer:
        """Return the buffer in shared memory that `ref` names, and keep it from being reused.

        Its bytes stay while the returned object lives, so the controller can forward it to
        another process. If they are gone already, reading the buffer raises an error. `wait`
        says whether to wait for a lock that another process holds briefly.

        Raises
        ------
        BlockingIOError
            Without `wait`, if no file can be opened now.
        """
        key = (ref.arena, ref.segment, ref.generation)
        if (lease := self._leases.get(key)) is not None:
            return lease.shared(ref)
        try:
            buffer = self._leases.setdefault(key, self._open(ref, wait=wait)).buffer(ref)
        except (OSError, LookupError) as error:
            if not wait and isinstance(error, OSError) and error.errno in OUT_OF_FILES:
                raise BlockingIOError(str(error)) from None
            cause = f". {REMOVED_AT_LOGOUT}" if isinstance(error, FileNotFoundError) else ""
            buffer = SharedBuffer(ref, Gone(f"{error}{cause}"))
        self._spare.reserve()
        return buffer

    def _open(self, ref: SharedRef, *, wait: bool) -> Lease:
        if not ref.arena.isalnum():
            raise LookupError(f"{ref.arena!r} is not the name of an arena")
        path = f"{self._directory}/{ref.arena}/{ref.segment}"  # several times as fast as Path
        try:
            return Lease(path, ref.generation, wait=wait)
        except OSError as error:
            if error.errno not in OUT_OF_FILES:
                raise
        self._spare.release()
        return Lease(path, ref.generation, wait=wait)


# -- removing -----------------------------------------------------------------------------


class Sweeper:
    """Owns a cluster's directory in shared memory, and removes what dead processes left there.

    Parameters
    ----------
    directory
        The cluster's directory in shared memory; created if it does not exist.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._fd = -1
        self._dead: set[str] = set()
        if make_directory(directory):
            self._fd = open_directory(directory)
            lock(self._fd, shared=True)
            _remove_old(directory)

    def sweep(self, is_alive: Callable[[str], bool] = lambda name: False) -> None:
        """Remove the segments of dead processes, except those that are still being read.

        An arena must be found dead twice, because the last message of its owner may still be on
        its way and name a segment. `is_alive` spares the test of arenas whose owner is known.
        """
        dead: set[str] = set()
        for name in filterfalse(is_alive, _names_in(self._directory)):
            path = self._directory / name
            with _locked(path) as is_dead:
                if is_dead and name in self._dead:
                    _remove_unread(path)
                if is_dead:
                    dead.add(name)
        self._dead = dead

    def close(self) -> None:
        """Remove the cluster's whole directory in shared memory, because the cluster ends.

        Processes that have a file in it open can keep reading it.
        """
        if self._fd >= 0:
            shutil.rmtree(self._directory, ignore_errors=True)
            os.close(self._fd)
            self._fd = -1


def _names_in(directory: Path) -> list[str]:
    try:
        return sorted(os.listdir(directory))
    except OSError:  # the directory is gone, or no more files can be opened
        return []


@contextlib.contextmanager
def _locked(path: Path, *, is_file: bool = False) -> Iterator[bool]:
    """Try to lock a directory or file for the block; yield whether that succeeded.

    Success means that a directory has no living owner, or a file no reader. This never waits.
    """
    try:
        fd = os.open(path, os.O_RDONLY) if is_file else open_directory(path)
    except OSError:  # as above
        yield False
        return
    try:
        yield try_lock(fd)
    finally:
        os.close(fd)


def _remove_unread(arena: Path) -> None:
    for name in _names_in(arena):
        with _locked(arena / name, is_file=True) as is_unread:
            if is_unread:
                (arena / name).unlink()
    with contextlib.suppress(OSError):  # a segment in it is still being read
        arena.rmdir()


def _remove_old(directory: Path) -> None:
    """Free the shared memory left by earlier clusters whose processes were all killed.

    Their directories lie beside `directory`, which is this cluster's and stays.
    """
    prefix = directory.name.partition("-")[0]
    for path in directory.parent.glob(f"{prefix}-*"):
        if path == directory or not is_usable(path):
            continue
        with contextlib.suppress(FileNotFoundError), _locked(path) as is_dead:
            if is_dead and time.time() - path.stat().st_mtime > NEWBORN_S:
                shutil.rmtree(path, ignore_errors=True)
