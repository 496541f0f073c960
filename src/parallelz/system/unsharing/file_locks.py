"""Lets tasks call `flock` on a file that the program has locked, as they could in a loop.

A worker has opened the file again, so it does not own the program's lock, and would wait for it
forever. Its `flock` therefore locks one byte of a temporary file instead. Workers take turns
through that byte, while the program's lock keeps other programs out.
"""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Callable, Iterable
from functools import partial, wraps
from pathlib import Path
from types import ModuleType
from typing import IO

from parallelz.system.unsharing.descriptors import OpenDescriptor

ANY_LOCK = b"\nlock:"


def share_locks(
    files: Iterable[OpenDescriptor], substitute: Callable[[object, object], object]
) -> list[Callable[[], object]]:
    """Let workers call `flock` on a file that the program has locked, without waiting forever.

    `substitute` is called with the old function and the new one. Return the functions to call
    after each task, which release these locks.
    """
    after_task: list[Callable[[], object]] = []
    locked = locked_among(files)
    if sys.platform == "linux" and locked:
        import fcntl
        import tempfile

        with tempfile.TemporaryFile() as empty:
            stand_in = os.dup(empty.fileno())
        original = fcntl.flock

        @wraps(original)
        def flock(file: int | IO[bytes], operation: int, /) -> None:
            fd = file if isinstance(file, int) else file.fileno()
            if fd in locked and locked[fd].is_open():
                fcntl.lockf(stand_in, operation, 1, fd)
            else:
                original(fd, operation)

        for module in [*sys.modules.values()]:  # also after ``from fcntl import flock``
            if type(module) is ModuleType and vars(module).get("flock") is original:
                vars(module)["flock"] = flock
        substitute(original, flock)
        after_task.append(partial(fcntl.lockf, stand_in, fcntl.LOCK_UN))
    return after_task


def locked_among(
    files: Iterable[OpenDescriptor], kind: bytes = b" FLOCK "
) -> dict[int, OpenDescriptor]:
    """Return the files with a lock of that `kind`, which may also be `ANY_LOCK`."""
    return {each.fd: each for each in files if each.is_regular and _is_locked(each.fd, kind)}


def _is_locked(fd: int, kind: bytes) -> bool:
    with contextlib.suppress(OSError):  # a library has closed it in this fork
        return kind in Path(f"/proc/self/fdinfo/{fd}").read_bytes()
    return False
