"""Finds the blocks of memory that a program shares, and maps them in another process."""

from __future__ import annotations

import contextlib
import mmap
import os
import re
import socket
import sys
from typing import Any

from parallelz.system.memory.heap import tracked_objects
from parallelz.system.memory.mappings import PrivateMemory
from parallelz.system.python import internals

ARE_TRACKED = sys.platform != "win32"
"""Whether `multiprocessing` removes each `SharedMemory` that a process has left open."""

Block = tuple[str, str, int, int]
"""A name and its host; then the device and inode on Linux, and elsewhere 0 and the size."""

_WITHOUT_NAME: Block = ("", "", 0, 0)  # which only forks can reach


def address_of(buffer: object) -> int:
    """Return the memory address of the first byte of a writable buffer."""
    import ctypes  # slow to import

    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))  # type: ignore[arg-type]


if sys.platform == "linux":
    _USERS_PATH = re.compile(r"/dev/(shm/(?!.*parallelz)|zero)")

    def block_of(memory: mmap.mmap) -> Block | None:
        """Identify the shared memory behind a mapping, so that others can map it, too.

        Return None if the mapping is not shared memory of the user's program.
        """
        block = None
        # It may be read-only, or have no file.
        with contextlib.suppress(OSError, TypeError), open("/proc/self/maps", "rb") as maps:
            start = b"%x-" % address_of(memory)
            line = next((each for each in maps if each.startswith(start)), b"")
            match os.fsdecode(line).strip().split(maxsplit=5):
                case [_, "rw-s", "00000000", _, _, path] if _USERS_PATH.match(path):
                    block = _WITHOUT_NAME
                    block = _block_at(path)
                case _:
                    pass
        return block

    def _block_at(path: str) -> Block:
        found = os.stat(path)
        return path, socket.gethostname(), found.st_dev, found.st_ino

    def _map_block(block: Block) -> mmap.mmap:
        if _block_at(block[0]) != block:
            raise FileNotFoundError("another block has taken its name")
        return _map_file(os.open(block[0], os.O_RDWR))

else:

    def block_of(memory: mmap.mmap) -> Block | None:
        """Identify the shared memory behind a mapping, so that others can map it, too.

        Return None if the mapping is not shared memory of the user's program.
        """
        # `numpy.memmap` and our own mappings of files all name their access.
        if isinstance(memory, PrivateMemory) or "ACCESS_DEFAULT" not in repr(memory):
            return None
        # Neither the system nor the mapping tells its name, but the object that has made it.
        if module := sys.modules.get("multiprocessing.shared_memory"):
            for each in tracked_objects():
                is_block = issubclass(type(each), module.SharedMemory)
                if is_block and each.buf is not None and each.buf.obj is memory:
                    return each.name, socket.gethostname(), 0, len(memory)
        return _WITHOUT_NAME

    def _map_block(block: Block) -> mmap.mmap:
        name, _, _, nbytes = block
        if sys.platform == "win32":
            import _winapi

            # First, because `mmap` would create a block that is missing.
            handle = _winapi.OpenFileMapping(_winapi.FILE_MAP_READ, False, name)  # noqa: FBT003
            try:
                return mmap.mmap(-1, nbytes, tagname=name)
            finally:
                _winapi.CloseHandle(handle)
        else:
            # Not as a `SharedMemory`, which would remove the block when this process exits.
            return _map_file(internals.open_shared_block(name), nbytes)


def memory_of_arena(arena: Any) -> int | Block:  # noqa: ANN401 - differs between systems
    """Return the descriptor or block in which `multiprocessing` keeps a `RawArray`.

    `arena` is the piece of shared memory from which `multiprocessing` has allocated the array.
    """
    if sys.platform == "win32":
        return arena.name, socket.gethostname(), 0, arena.size
    return int(arena.fd)


def mapped(memory: int | Block) -> mmap.mmap:
    """Map shared memory, given its name or a descriptor; raise OSError if it is gone.

    A descriptor is closed afterwards.

    A name is the result of `block_of`, and is valid only on the same host.
    """
    if isinstance(memory, int):
        return _map_file(memory)
    if memory[1] != socket.gethostname():
        raise FileNotFoundError("the block is out of reach")
    return _map_block(memory)


def _map_file(fd: int, nbytes: int = 0) -> mmap.mmap:
    try:
        return mmap.mmap(fd, nbytes)
    finally:
        os.close(fd)
