"""Forces files to the disk, so that they survive a power failure, and past NFS's caches."""

from __future__ import annotations

import contextlib
import errno
import os
import sys
from pathlib import Path
from typing import IO

_F_FULLFSYNC = 51  # of macOS


def _sync(fd: int) -> None:
    os.fsync(fd)
    if sys.platform == "darwin":  # where that leaves the data in the cache of the drive
        import fcntl

        with contextlib.suppress(OSError):  # not on this file system
            fcntl.fcntl(fd, _F_FULLFSYNC)


def sync_file(file: IO[bytes]) -> None:
    """Wait until the disk has what was written, if its file system can tell."""
    file.flush()
    try:
        _sync(file.fileno())
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOTSUP, errno.ENOSYS):
            raise


def sync_folder(path: Path) -> None:
    """Wait until a folder's list of files is on the disk, on systems that allow that.

    Call it after creating or renaming a file. Otherwise a power failure could lose the file's
    name even though its content was synced.
    """
    with contextlib.suppress(OSError):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            _sync(descriptor)
        finally:
            os.close(descriptor)


def refresh_folder(path: Path) -> None:
    """Make NFS notice names that other hosts have added to a folder.

    It remembers for up to a minute that a name is missing, unless the folder is opened.
    """
    with contextlib.suppress(OSError):
        os.scandir(path).close()
