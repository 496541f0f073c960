"""Gives another process a duplicate of a file descriptor, or on Windows of a handle.

Both talk through a connection of `multiprocessing`, whose modules are slow to import.
"""

from __future__ import annotations

import os
import sys
from typing import Any

Connection = Any
"""Its class differs between systems."""

LOCKS_ARE_HANDLES = sys.platform == "win32"
"""Whether a lock of `multiprocessing` can be passed on, even if it has no name."""


def new_address() -> str | None:
    """Return an address on this host for a `Listener`; None: it should choose one.

    On Linux, it is an abstract socket name, which leaves no file behind.
    """
    return f"\0parallelz-{os.urandom(8).hex()}" if sys.platform == "linux" else None


def send_handle(line: Connection, handle: int) -> None:
    """Send a descriptor or handle to the process that calls `receive_handle` on its end."""
    from multiprocessing import reduction

    if sys.platform == "win32":  # where Python's `send_handle` drops most rights
        import _winapi

        receiver = _winapi.OpenProcess(_winapi.PROCESS_DUP_HANDLE, False, line.recv())  # noqa: FBT003
        try:
            line.send(reduction.duplicate(handle, receiver))
        finally:
            _winapi.CloseHandle(receiver)
    else:
        reduction.send_handle(line, handle, 0)


def receive_handle(line: Connection) -> int:
    """Return this process's duplicate of the descriptor that `send_handle` has sent."""
    from multiprocessing import reduction

    if sys.platform == "win32":
        line.send(os.getpid())
        return int(line.recv())
    return reduction.recv_handle(line)
