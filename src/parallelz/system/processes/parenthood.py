"""How a process notices that its parent has exited, and what happens to it then."""

from __future__ import annotations

import contextlib
import errno
import os
import sys
from collections.abc import Callable, Iterator

from parallelz.system.processes.process_signals import SIGKILL

if sys.platform == "win32":
    import socket

    from parallelz.system.processes import windows_processes as windows

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36


def is_parent(pid: int) -> bool:
    """Return whether this process's parent, which had this pid at first, is still running."""
    if sys.platform == "win32":  # where an orphan keeps the pid of its parent
        try:
            with windows.Handle(pid) as parent, windows.Handle(os.getpid()) as own:
                return not parent.has_ended() and parent.started_s() <= own.started_s()
        except ProcessLookupError, PermissionError:
            return False
    else:
        return os.getppid() == pid


def is_orphan(parent_pid: int | None) -> bool:
    """Return whether the parent with this pid has exited; always False for None."""
    return parent_pid is not None and not is_parent(parent_pid)


def lifeline_for_child(alive_fd: int) -> int:
    """Return the number to pass to a child, with which it can notice this process's exit.

    Parameters
    ----------
    alive_fd
        The read end of a pipe that this process keeps open and never writes to. The child must
        inherit it.
    """
    return os.getpid() if sys.platform == "win32" else alive_fd


def inherited_lifeline(number: int) -> int:
    """Return a descriptor that becomes readable when the parent exits.

    `number` comes from `lifeline_for_child` in the parent.
    """
    if sys.platform == "win32":  # which cannot poll pipes
        watched, kept = socket.socketpair()
        _after_parent(number, kept.close)
        number = watched.detach()
    return number


if sys.platform == "win32":

    def _after_parent(pid: int, call: Callable[[], object]) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            windows.Handle(pid).after_end(call)
        if not is_parent(pid):
            call()


@contextlib.contextmanager
def adopting_orphans() -> Iterator[None]:
    """Become the parent of descendants whose own parent exits during the block.

    Before Linux 4.11, they must descend from a child that was forked in such a block, too.

    Raises
    ------
    OSError
        If this system cannot do that.
    """
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)
    try:
        yield
    finally:
        _prctl(_PR_SET_CHILD_SUBREAPER, 0)


def die_with_parent() -> None:
    """Have this process killed when its parent exits. Its forks do not inherit that.

    Raises
    ------
    OSError
        If this system cannot do that, like macOS.
    """
    if sys.platform == "win32":
        own = windows.Handle(os.getpid(), may_end=True)
        _after_parent(own.parent(), lambda: own.end_by(SIGKILL))
    else:
        _prctl(_PR_SET_PDEATHSIG, SIGKILL)


def _prctl(option: int, value: int) -> None:
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    import ctypes  # slow

    if ctypes.CDLL(None, use_errno=True).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
