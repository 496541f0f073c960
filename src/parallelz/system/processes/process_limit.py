"""Explains the errors that a program gets at its account's limit of processes and threads."""

from __future__ import annotations

import errno
import os
from traceback import walk_tb

from parallelz.errors import ClusterError

_REFUSALS = ("can't start new thread", os.strerror(errno.EAGAIN))

PROCESS_LIMIT_ADVICE = (
    "Your account may have reached its limit of processes and threads (`ulimit -u`), which is"
    " often low on login nodes. Pass a smaller n, end other programs, or run this in a job."
)


def note_process_limit(error: BaseException) -> None:
    """Add a note to `error` if it says that a thread or a cluster's process could not start."""
    is_of_fork = any(
        frame.f_code.co_name == "fork" for frame, _ in walk_tb(error.__traceback__)
    )
    if is_of_fork or type(error) in (RuntimeError, ClusterError):  # not a task's own EAGAIN
        text = f"{error} {getattr(error, '__notes__', '')}"
        if any(each in text for each in _REFUSALS) and PROCESS_LIMIT_ADVICE not in text:
            error.add_note(PROCESS_LIMIT_ADVICE)
