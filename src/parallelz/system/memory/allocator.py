"""Makes the C library reuse the memory of temporary arrays."""

from __future__ import annotations

import ctypes

_REUSED_BYTES_MAX = 16 * 1024**2

# Not `bytes`, which would clear the block, and so copy the program's pages into a fork.
_allocate = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.c_size_t)(
    ("PyMem_RawMalloc", ctypes.pythonapi)
)
_free = ctypes.PYFUNCTYPE(None, ctypes.c_void_p)(("PyMem_RawFree", ctypes.pythonapi))


def keep_freed_blocks() -> None:
    """Make glibc keep freed blocks of up to 16 MB for reuse, in this process.

    Otherwise each task may return its temporary arrays to the system, and the next one pays a
    page fault for every 4 kB of them. glibc raises its thresholds when it frees a large block,
    unless the user has set them (mallopt(3)). The block is not touched, so it costs no memory.

    glibc returns only the top of its heap, once 32 MB are free there. So a block that is still
    in use can keep much more than that from the system.
    """
    _free(_allocate(_REUSED_BYTES_MAX))
