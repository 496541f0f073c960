"""Lets tasks lock a file on which the program holds an `flock`, as they could in a loop.

A reopened file does not own that lock, and would wait for it forever. So the program's lock
keeps other programs out, and workers take turns by locking a byte of a stand-in.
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


def share_locks(
    files: Iterable[OpenDescriptor], substitute: Callable[[object, object], object]
) -> list[Callable[[], object]]:
    """Replace `fcntl.flock` for later forks; return the functions to call after each task.

    `substitute` is called with the old function and the new one.
    """
    after_task: list[Callable[[], object]] = []
    locked = {each.fd: each for each in files if each.is_regular and _is_locked(each.fd)}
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


def _is_locked(fd: int) -> bool:
    with contextlib.suppress(OSError):  # a library has closed it in this fork
        return b" FLOCK " in Path(f"/proc/self/fdinfo/{fd}").read_bytes()
    return False
