"""Lets other processes of this computer map a file that the program has mapped.

Only Linux tells which file a mapping shows. Its name is not enough, because the file may have
been replaced since. Readers open a descriptor of the program, which outlasts the name.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import sys
import weakref
from typing import NamedTuple

from parallelz.system.files.descriptors import may_keep_another


class OpenedFile(NamedTuple):
    """A file that a process holds open, in the state that it had at one time."""

    path: str
    descriptor_path: str
    device: int
    inode: int
    modified_ns: int


class _Descriptor:
    """Keeps a file open for one process."""

    def __init__(self, path: str, fd: int) -> None:
        self.path, self.fd, self.pid = path, fd, os.getpid()
        weakref.finalize(self, _close, fd, self.pid)


def _close(fd: int, pid: int) -> None:
    if os.getpid() == pid:  # in a fork, the number may belong to another file by now
        os.close(fd)


_descriptors: weakref.WeakKeyDictionary[mmap.mmap, _Descriptor] = weakref.WeakKeyDictionary()


def file_of(mapping: mmap.mmap, address: int) -> OpenedFile | None:
    """Return the file of the mapping at an address; None if other processes cannot open it.

    The file stays open while the mapping exists.
    """
    kept = _descriptors.get(mapping)
    if kept is None or kept.pid != os.getpid():
        if (kept := _opened(address, len(mapping))) is None:
            return None
        _descriptors[mapping] = kept
    found = os.fstat(kept.fd)
    link = f"/proc/{kept.pid}/fd/{kept.fd}"
    return OpenedFile(kept.path, link, found.st_dev, found.st_ino, found.st_mtime_ns)


def _opened(address: int, nbytes: int) -> _Descriptor | None:
    if sys.platform == "linux":
        end = address + nbytes + -nbytes % mmap.PAGESIZE
        link = f"/proc/self/map_files/{address:x}-{end:x}"
        with contextlib.suppress(OSError):
            path = os.readlink(link)
            if not path.endswith(" (deleted)") and os.path.isfile(path):
                kept = _Descriptor(path, os.open(path, os.O_RDONLY))
                is_same = os.readlink(link) == path  # nobody has replaced it meanwhile
                return kept if is_same and may_keep_another(kept.fd) else None
    return None


def private_view(file: OpenedFile, start: int, nbytes: int) -> tuple[memoryview, bool]:
    """Map bytes of a file; return them, and whether there is room to keep them mapped.

    Writes stay in this process. The view is read-only if the system refuses to promise the
    memory for a copy of each page.

    Raises
    ------
    FileNotFoundError
        If the file is out of reach.
    """
    fd = _reopened(file)
    try:
        gap = start % mmap.ALLOCATIONGRANULARITY
        try:
            mapping = mmap.mmap(fd, gap + nbytes, access=mmap.ACCESS_COPY, offset=start - gap)
        except OSError:
            mapping = mmap.mmap(fd, gap + nbytes, access=mmap.ACCESS_READ, offset=start - gap)
        return memoryview(mapping)[gap:], may_keep_another(fd)
    finally:
        os.close(fd)


def _reopened(file: OpenedFile) -> int:
    for path in (file.descriptor_path, file.path):
        with contextlib.suppress(FileNotFoundError, PermissionError):
            found = os.stat(path)
            is_same = (found.st_dev, found.st_ino) == (file.device, file.inode)
            # A new file may get the inode of a deleted one that nobody holds open.
            if is_same and (path != file.path or found.st_mtime_ns == file.modified_ns):
                return os.open(path, os.O_RDONLY)
    raise FileNotFoundError(
        f"this worker cannot open {file.path} as your program has mapped it. Open the file"
        " inside the function, or pass a copy of the array: numpy.array(mapped)"
    )
