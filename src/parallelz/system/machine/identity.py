"""What tells this computer from others."""

from __future__ import annotations

import contextlib
import functools
import os
import socket
import sys
from pathlib import Path


def kernel_id() -> str:
    """Return an id that is equal for processes that can see each other's pids."""
    return _kernel_id_of(os.getpid())


@functools.cache
def _kernel_id_of(_pid: int) -> str:
    """Read the id once in each process; a fork may be in another namespace."""
    parts: list[str] = []
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            parts.append(Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip())
            parts.append(os.readlink("/proc/self/ns/pid"))
    return "/".join(parts) or _boot_session_or_name()


@functools.cache
def _boot_session_or_name() -> str:
    """Return a text that identifies this computer where Linux's boot id is missing.

    It is the host name, except on macOS. There the name changes with the network, so it is the
    id of the boot.
    """
    if sys.platform == "darwin":
        import ctypes

        text = ctypes.create_string_buffer(64)
        size = ctypes.c_size_t(len(text))
        with contextlib.suppress(AttributeError, OSError):
            name, nothing = b"kern.bootsessionuuid", ctypes.c_size_t(0)
            ctypes.CDLL(None).sysctlbyname(name, text, ctypes.byref(size), None, nothing)
        if text.value:
            return text.value.decode()
    return socket.gethostname()
