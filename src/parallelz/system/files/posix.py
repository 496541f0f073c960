"""The Linux and macOS versions of the package's calls to open, read and remove files."""

from __future__ import annotations

import contextlib
import os
import sys

assert sys.platform != "win32"

NO_FOLLOW = os.O_NOFOLLOW

read_at, write_at, rename, replace = os.pread, os.pwrite, os.rename, os.replace


def open_fd(path: str | os.PathLike[str], flags: int) -> int:
    """Open a file like `os.open`; only this user can access a newly created one."""
    return os.open(path, flags, 0o600)


def read_into(fd: int, view: memoryview, offset: int) -> int:
    """Read a file from `offset` into a buffer; return how many bytes were read.

    The count may be less than the size of `view`, so call it in a loop; 0 means the end of the
    file.
    """
    if not hasattr(os, "preadv"):  # a Python that was built for macOS before 11
        data = os.pread(fd, min(len(view), 2**24), offset)
        view[: len(data)] = data
        return len(data)
    return os.preadv(fd, [view[: 2**30]], offset)  # macOS refuses 2 GiB at once


def remove(path: str | os.PathLike[str]) -> None:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def changed_ns(path: str, status: os.stat_result) -> int:
    """Return when a file's content or metadata last changed, in nanoseconds.

    Only the Windows version needs `path`.
    """
    return status.st_ctime_ns
