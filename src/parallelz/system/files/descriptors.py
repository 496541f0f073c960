"""How many files this process may open, and how many of them large data may keep open."""

from __future__ import annotations

import contextlib
import functools
import math
import os
import sys
from pathlib import Path

if sys.platform != "win32":
    import resource

LIMIT_ADVICE = "ask the administrator to raise the hard limit of open files (`ulimit -Hn`)"
_USUAL_MAPPINGS_COUNT_MAX = 65530
_MACOS_OPEN_MAX = 10240  # it may refuse more, although its hard limit is infinite
_WINDOWS_FILES_MAX = 8192  # of its C library; sockets do not count


def open_files_max() -> float:
    """Return how many files this process may have open at once; infinite without a limit."""
    if sys.platform == "win32":
        count: float = _WINDOWS_FILES_MAX
    else:
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        count = math.inf if soft == resource.RLIM_INFINITY else soft
    return count


def allow_open_files(count: float = math.inf) -> None:
    """Raise the limit of open files to `count`, or as far as the hard limit allows.

    The limit is never lowered, and a refusal is ignored.
    """
    if sys.platform != "win32" and open_files_max() < count:
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        for soft in (min(count, hard), min(count, hard, _MACOS_OPEN_MAX)):
            if open_files_max() < soft:
                with contextlib.suppress(ValueError, OSError):
                    resource.setrlimit(resource.RLIMIT_NOFILE, (int(soft), hard))


def may_keep_another(fd: int) -> bool:
    """Return whether this process can afford to keep one more file open or mapped.

    Half of both limits is left to the program. The system hands out the lowest free number, so
    a duplicate of `fd`, which may be any open descriptor, shows whether the other half is full.
    """
    try:
        lowest_free = os.dup(fd)
    except OSError:
        return False
    os.close(lowest_free)
    return lowest_free < min(open_files_max(), _mappings_count_max()) / 2


@functools.cache
def _mappings_count_max() -> int:
    try:
        return int(Path("/proc/sys/vm/max_map_count").read_bytes())
    except OSError:
        return _USUAL_MAPPINGS_COUNT_MAX


class SpareDescriptor:
    """A descriptor that is kept only to be closed when no other file can be opened."""

    def __init__(self) -> None:
        self._fd = -1
        self.reserve()

    def __del__(self) -> None:
        self.release()

    def reserve(self) -> None:
        """Open the spare descriptor, if it is closed and the process can open another file."""
        if self._fd < 0:
            with contextlib.suppress(OSError):
                self._fd = os.open(os.devnull, os.O_RDONLY)

    def release(self) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)
