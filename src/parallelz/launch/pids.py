"""Checks whether a process is still running, even if its pid has been reused."""

from __future__ import annotations

import contextlib
import sys
from pathlib import Path

from parallelz.protocol.messages import EngineInfo
from parallelz.transport.sockets import host_id


def process_started(pid: int) -> str:
    """Return when a process started, in whatever unit; "" if there is no such process.

    This distinguishes a process from a later one with the same pid.

    Raises
    ------
    OSError
        If no more files can be opened, so that this cannot be found out.
    """
    try:
        stat = Path(f"/proc/{pid}/stat").read_bytes()
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        if sys.platform == "linux":
            return ""
        return _process_started_elsewhere(pid)
    # The name, in parentheses, may hold anything, so count from its end.
    fields = stat[stat.rindex(b")") + 2 :].split()
    return "" if fields[0] in (b"Z", b"X") else fields[19].decode()


def has_ended(engine: EngineInfo) -> bool:
    """Return whether an engine is dead, as far as this host can tell."""
    with contextlib.suppress(OSError):  # no more files can be opened
        return engine.peer.host_id == host_id() and not process_started(engine.peer.pid)
    return False


def is_alive(pid: int, started: str) -> bool:
    """Return whether the process runs that was given `pid` at the time `started`."""
    try:
        return bool(started) and process_started(pid) == started
    except OSError:  # the files of a cluster that runs must not be removed
        return True


def _process_started_elsewhere(pid: int) -> str:
    # Linux does without psutil, which takes a while to import.
    import psutil

    try:
        process = psutil.Process(pid)
        # `create_time` moves when the clock is set; the time in psutil's own identity does not.
        _, started_s = getattr(process, "_ident", (pid, None))
        return f"{started_s or process.create_time():.0f}"
    except psutil.Error:
        return ""
