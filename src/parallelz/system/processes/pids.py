"""Follows any process by its pid and its start, so that a reused pid misleads nobody.

Linux does without psutil, which takes a while to import.
"""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections.abc import Mapping
from typing import Literal

from parallelz.system.processes.process_signals import SIGKILL, send_signal

if sys.platform == "win32":
    from parallelz.system.processes import windows_processes as windows
else:
    import select

    from parallelz.system.calls import open_pidfd

POLL_PERIOD_S = 0.1  # for a process whose exit the system does not announce

State = Literal["ended", "stopped", "traced", "other"]
"""A signal has stopped a process, or a debugger traces it; "other" includes unknown."""

_STATES: dict[bytes, State] = {b"Z": "ended", b"X": "ended", b"T": "stopped", b"t": "traced"}


def process_started(pid: int) -> str:
    """Return a process's start time as an opaque string; "" if there is no such process.

    Together with the pid, it identifies the process even if the pid is reused.

    Raises
    ------
    OSError
        If no more files can be opened, so that this cannot be found out.
    """
    with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
        if sys.platform == "linux":
            fields = _stat_fields(pid)
            return "" if fields[0] in (b"Z", b"X") else fields[19].decode()
        elif sys.platform == "win32":
            with windows.Handle(pid) as process:
                return "" if process.has_ended() else repr(process.started_s())
        else:
            import psutil

            with contextlib.suppress(psutil.Error):
                if (process := psutil.Process(pid)).status() != psutil.STATUS_ZOMBIE:
                    # `create_time` moves when the clock is set; psutil's own identity does not.
                    _, started_s = getattr(process, "_ident", (pid, None))
                    return f"{started_s or process.create_time():.0f}"
    return ""


def own_start_s() -> float:
    """Return when this process started, as `time.time` counts."""
    if sys.platform == "linux":
        since_boot_s = int(_stat_fields(os.getpid())[19]) / os.sysconf("SC_CLK_TCK")
        return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + since_boot_s
    else:
        import psutil

        return psutil.Process().create_time()


def _stat_fields(pid: int) -> list[bytes]:
    with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
        # The name, in parentheses, may hold anything, so count from its end.
        return file.read(4096).rpartition(b")")[2].split()


def state_of(pid: int) -> State:
    """Return whether a process has ended, is stopped, is traced by a debugger, or "other".

    "other" means that it is running, or that its state cannot be read.
    """
    if sys.platform == "linux":
        try:
            return _STATES.get(_stat_fields(pid)[0], "other")
        except FileNotFoundError, ProcessLookupError:
            return "ended"
        except OSError, IndexError:  # it is hidden, or no more files can be opened
            return "other"
    else:
        import psutil

        states: dict[str, State] = {
            psutil.STATUS_ZOMBIE: "ended",
            psutil.STATUS_DEAD: "ended",
            psutil.STATUS_STOPPED: "stopped",
            psutil.STATUS_TRACING_STOP: "traced",
        }
        try:
            return states.get(psutil.Process(pid).status(), "other")
        except psutil.NoSuchProcess:
            return "ended"
        except OSError, psutil.Error:
            return "other"


def is_halted(pid: int) -> bool:
    """Return whether a signal or a debugger has stopped a process. Only for Linux."""
    return sys.platform == "linux" and state_of(pid) in ("stopped", "traced")


def is_alive(pid: int, started: str) -> bool:
    """Return whether the process with this pid and this `process_started` time is running.

    If the check itself fails, return True.
    """
    try:
        return bool(started) and process_started(pid) == started
    except OSError:  # the files of a cluster that runs must not be removed
        return True


def wait_for_end(pid: int, started: str) -> None:
    """Wait until a process has exited; unlike psutil, not until its parent has noticed.

    This also works for a process that is not a child of this one.
    """
    try:
        if sys.platform == "win32":
            with windows.Handle(pid) as process:
                if is_alive(pid, started):
                    process.wait()
        else:
            poller = select.poll()
            poller.register(descriptor := open_pidfd(pid), select.POLLIN)
            poller.poll()
            os.close(descriptor)
    except OSError:  # it has just exited, or this system has no pidfds
        while is_alive(pid, started):
            time.sleep(POLL_PERIOD_S)


def kill_all(started: Mapping[int, str]) -> None:
    """Kill the processes that still run; `started` maps each pid to its `process_started`."""
    for pid, when in started.items():
        if is_alive(pid, when):
            with contextlib.suppress(ProcessLookupError, PermissionError):
                send_signal(pid, SIGKILL)
