"""Processes that end together: the groups and sessions of POSIX, and the jobs of Windows."""

from __future__ import annotations

import contextlib
import os
import sys

from parallelz.system.processes.pids import process_started

if sys.platform == "win32":
    from parallelz.system.processes import windows_processes as windows

IS_POSIX = sys.platform != "win32"
"""Whether there are forks, sessions, a Bourne shell, and pipes that can be polled."""


def not_on_windows(what: str) -> str:
    """Return the error text that says that `what` cannot run on Windows, with advice."""
    return (
        f"{what} cannot run on Windows, so start the cluster on a Linux computer, with"
        ' cluster_options={"host": "me@server"} or Cluster(host="me@server")'
    )


def lead_group() -> None:
    """Make this process and its later descendants a group. On Windows, they end with it.

    One signal to the group then ends an engine together with the programs that its tasks have
    started, and signals to the parent's group do not reach it.
    """
    with contextlib.suppress(PermissionError):  # it leads a session, or its job allows no other
        if sys.platform == "win32":
            windows.enter_own_job()
        else:
            os.setpgid(0, 0)


def own_group() -> int:
    """Return the id of this process's group, which is the pid of its leader."""
    if sys.platform != "win32":
        return os.getpgrp()
    return os.getpid()


def signal_group(leader: int, number: int) -> None:
    """Signal the process group of `leader`, to end the programs that it leaves behind.

    On Windows this does nothing, because these programs end with their leader.
    """
    if sys.platform != "win32":
        # Already gone, or (macOS) only zombies are left.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(leader, number)


def lead_session() -> None:
    """Start a new session, which detaches a newly forked process from the terminal."""
    if sys.platform != "win32":
        os.setsid()


def session_of(leader: int, started: str) -> dict[int, str]:
    """Return the pid and start time of each process in the session that `leader` began.

    The leader may have exited. `started` is its own start time, from `process_started`.

    On Windows, they are the leader and its children, whose groups end with them.
    """
    found: dict[int, str] = {}
    if sys.platform == "win32" and (
        not started or process_started(leader) not in ("", started)
    ):
        return found  # children with this parent would be those of a stranger
    for pid in _all_pids():
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if sys.platform == "win32":
                with windows.Handle(pid) as process:
                    is_later = process.started_s() >= float(started)
                    is_member = is_later and leader in (pid, process.parent())
            else:
                is_member = os.getsid(pid) == leader
            if is_member:
                found[pid] = process_started(pid)
    return found


def _all_pids() -> list[int]:
    if sys.platform == "linux":
        pids = [int(name) for name in os.listdir("/proc") if name.isdecimal()]
    else:
        import psutil  # slow

        pids = psutil.pids()
    return [pid for pid in pids if pid]  # to most calls, 0 means the caller
