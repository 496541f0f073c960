"""Memory that comes straight from the system, and files that are mapped into memory."""

from __future__ import annotations

import contextlib
import mmap
import re
import sys

from parallelz.system.files import read_at

MAPS_FILES = sys.platform != "win32"
"""Whether data may stay mapped, and so be shared. Windows could not remove such a file."""

HAS_MEMORY_FILES = sys.platform == "linux"
"""Whether a file without a name can be kept in memory, and never goes to a disk."""

MEMORY_DIR = "/dev/shm"
"""Where such a system keeps files with names in memory."""

SHOWS_LATER_WRITES = sys.platform == "linux"
"""Whether a copy-on-write mapping surely shows what is written to its file afterwards."""

SHOWS_WRITTEN_PAGES = sys.platform == "linux"
"""Whether `is_unchanged` can ever be true."""

# The bits of an entry in /proc/self/pagemap, as far as they are in its most significant byte.
_PRESENT, _SWAPPED, _OF_FILE = 0x80, 0x40, 0x20
_ENTRY_BYTES = 8


class PrivateMemory(mmap.mmap):
    """An anonymous mapping that no other process shares.

    The class tells it apart from the user's shared memory, which other processes map instead of
    getting a copy.
    """


def private_memory(nbytes: int, *, in_huge_pages: bool = False) -> mmap.mmap:
    """Return zeroed memory whose pages are provided on first use, and which no fork shares.

    `in_huge_pages` asks Linux for larger pages, which fill faster.
    """
    if sys.platform == "win32":
        block = PrivateMemory(-1, nbytes)
    else:
        block = PrivateMemory(-1, nbytes, mmap.MAP_PRIVATE)
    if sys.platform == "linux" and in_huge_pages:
        with contextlib.suppress(AttributeError, OSError):  # Python or Linux was built without
            block.madvise(mmap.MADV_HUGEPAGE)
    return block


def is_in_shared_mapping(address: int) -> bool:
    """Return whether other processes see what is written at an address; only Linux tells."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError), open("/proc/self/maps", "rb") as maps:
            spans = re.findall(rb"(?m)^(\w+)-(\w+) rw.s", maps.read())
            return any(int(start, 16) <= address < int(end, 16) for start, end in spans)
    return False


def is_unchanged(mapping: mmap.mmap) -> bool:
    """Return True if this process has certainly not written to a copy-on-write mapping."""
    try:
        import ctypes  # slow to import

        first = ctypes.addressof(ctypes.c_char.from_buffer(mapping)) // mmap.PAGESIZE
        nbytes = _ENTRY_BYTES * -(-len(mapping) // mmap.PAGESIZE)
        with open("/proc/self/pagemap", "rb", buffering=0) as file:
            entries = read_at(file.fileno(), nbytes, _ENTRY_BYTES * first)
    except ImportError, OSError, ValueError:  # the last: a task has closed it
        return False
    flags = set(entries[_ENTRY_BYTES - 1 if sys.byteorder == "little" else 0 :: _ENTRY_BYTES])
    used = [each for each in flags if each & (_PRESENT | _SWAPPED)]
    # A sandbox may show no page at all.
    return len(entries) == nbytes and bool(used) and all(each & _OF_FILE for each in used)
