"""Advisory locks of whole files, which end when the file is closed or its process dies.

A lock belongs to the open file, so it also holds between threads. Unlock before you lock the
same descriptor again. Windows cannot lock a directory, so a file beside it stands in.
"""

from __future__ import annotations

import contextlib
import errno
import os
import struct
import sys
from collections.abc import Iterator
from pathlib import Path

if sys.platform == "win32":
    import ctypes
    import msvcrt
    from ctypes.wintypes import BOOL, DWORD, HANDLE, LPVOID

    from parallelz.system.files import open_fd, remove
    from parallelz.system.files.windows import Overlapped
    from parallelz.system.win32 import function, last_error

    _LockFile = function("kernel32", "LockFileEx", BOOL, HANDLE, *[DWORD] * 4, LPVOID)
    _UnlockFile = function("kernel32", "UnlockFileEx", BOOL, HANDLE, *[DWORD] * 3, LPVOID)
    _FAIL_IMMEDIATELY, _EXCLUSIVE = 1, 2
    _ERROR_LOCK_VIOLATION, _ERROR_NOT_LOCKED = 33, 158
    _OFFSET = 2**62  # nobody else can read a locked byte, so it lies beyond all data

    def _lock(fd: int, *, shared: bool, wait: bool) -> bool:
        how = (0 if shared else _EXCLUSIVE) | (0 if wait else _FAIL_IMMEDIATELY)
        position = ctypes.byref(Overlapped(offset=_OFFSET))
        if _LockFile(msvcrt.get_osfhandle(fd), how, 0, 1, 0, position):
            return True
        if ctypes.get_last_error() != _ERROR_LOCK_VIOLATION:
            raise last_error()
        return False

    def unlock(fd: int) -> None:
        """Release the lock that `lock` or `try_lock` has taken, so that others can take it.

        Nothing happens if it is not locked.
        """
        position = ctypes.byref(Overlapped(offset=_OFFSET))
        is_done = _UnlockFile(msvcrt.get_osfhandle(fd), 0, 1, 0, position)
        if not is_done and ctypes.get_last_error() != _ERROR_NOT_LOCKED:
            raise last_error()

    def open_directory(path: Path) -> int:
        """Return a descriptor with which `lock` or `try_lock` can lock a directory."""
        return open_fd(f"{path}.lock", os.O_RDONLY | os.O_CREAT)

    def is_current(fd: int, path: Path) -> bool:
        """Return whether the directory of `open_directory` still exists."""
        return path.is_dir()

    def forget_directory(path: Path) -> None:
        """Delete the file that stands in for a directory that has been removed.

        Nobody may lock it meanwhile.
        """
        remove(f"{path}.lock")

else:
    import fcntl

    def _lock(fd: int, *, shared: bool, wait: bool) -> bool:
        how = (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB)
        try:
            fcntl.flock(fd, how)
        except BlockingIOError:
            return False
        return True

    def unlock(fd: int) -> None:
        """Release the lock that `lock` or `try_lock` has taken, so that others can take it.

        Nothing happens if it is not locked.
        """
        fcntl.flock(fd, fcntl.LOCK_UN)

    def open_directory(path: Path) -> int:
        """Open a directory, and return a descriptor to pass to `lock` or `try_lock`."""
        return os.open(path, os.O_RDONLY | os.O_DIRECTORY)

    def is_current(fd: int, path: Path) -> bool:
        """Return whether a descriptor from `open_directory` is still the directory at `path`.

        While the caller waited for its lock, another process may have removed or replaced the
        directory. The lock then protects nothing, and the caller must open it again.
        """
        with contextlib.suppress(FileNotFoundError):
            return os.path.samestat(os.fstat(fd), os.stat(path))
        return False

    def forget_directory(path: Path) -> None:
        """Do nothing, because only Windows needs a separate file to lock a directory."""


def try_lock(fd: int, *, shared: bool = False) -> bool:
    """Lock a file among the processes of this host; return False if another lock conflicts."""
    return _lock(fd, shared=shared, wait=False)


def lock(fd: int, *, shared: bool = False) -> None:
    """Wait until no other lock conflicts, then lock the file among this host's processes."""
    _lock(fd, shared=shared, wait=True)


@contextlib.contextmanager
def locked(fd: int) -> Iterator[None]:
    """Lock a file for a block. Closing would not unlock it if a thread has forked meanwhile."""
    lock(fd)
    try:
        yield
    finally:
        unlock(fd)


def is_locked(fd: int) -> bool:
    """Return whether another descriptor has locked this file; the test locks it briefly."""
    if not try_lock(fd):
        return True
    unlock(fd)
    return False


# The network file systems of Linux keep some of those locks local to a host: NFS those on
# directories, and GPFS all. They share "open file description locks". Never mix both kinds.
if sys.platform == "linux":
    _F_OFD_GETLK, _F_OFD_SETLK = 36, 37  # the Python of conda is built without them
    _RANGE = struct.Struct("hhqqi4x")  # type, whence, start, length, pid

    def try_network_lock(fd: int, *, shared: bool = False) -> bool:
        """Lock a file without waiting; return False if another lock conflicts.

        The lock holds across hosts if the file system supports that (`Mount.shares_locks`).
        """
        kind = fcntl.F_RDLCK if shared else fcntl.F_WRLCK
        try:
            fcntl.fcntl(fd, _F_OFD_SETLK, _RANGE.pack(kind, 0, 0, 0, 0))
        except OSError as error:
            if error.errno in (errno.EAGAIN, errno.EACCES):
                return False
            raise
        return True

    def network_unlock(fd: int) -> None:
        """Release the lock that `try_network_lock` has taken, and leave the file open.

        `unlock` does not release this kind of lock.
        """
        fcntl.fcntl(fd, _F_OFD_SETLK, _RANGE.pack(fcntl.F_UNLCK, 0, 0, 0, 0))

    def is_network_locked(fd: int) -> bool:
        """Return whether another descriptor has locked this file with `try_network_lock`.

        The test takes no lock itself.
        """
        found = fcntl.fcntl(fd, _F_OFD_GETLK, _RANGE.pack(fcntl.F_WRLCK, 0, 0, 0, 0))
        return bool(_RANGE.unpack(found)[0] != fcntl.F_UNLCK)

else:
    try_network_lock, network_unlock, is_network_locked = try_lock, unlock, is_locked
