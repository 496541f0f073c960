"""Ends a process that a task has forked.

Such a process is a copy of the engine but belongs to the task: it does not touch the engine's
connections and tasks (`Engine.disown`), and its output goes to the log. When it returns from
the task's function, it exits as a forked child of an ordinary program would.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from types import TracebackType
from typing import NoReturn

from parallelz.errors import PACKAGE_DIR
from parallelz.system.processes.own_signals import die_by
from parallelz.system.python import internals


def leave(error: BaseException | None = None) -> NoReturn:
    """End this process with the exit status that Python would use.

    Functions that this process registered with `atexit` run. Those of the engine do not,
    because they would clean up what the engine still needs.

    Parameters
    ----------
    error
        The error that the task's function raised. None: it returned.
    """
    status = 1
    try:
        status = _status_after(error)
        for thread in threading.enumerate():
            if thread is not threading.current_thread() and not thread.daemon:
                thread.join()
        internals.run_exit_handlers()
        sys.stdout.flush()
        sys.stderr.flush()
        if isinstance(error, KeyboardInterrupt):  # the parent sees the signal as the cause
            die_by(signal.SIGINT)
    finally:
        os._exit(status)


def _status_after(error: BaseException | None) -> int:
    """Return the exit status for a process that a task has forked, and print its error."""
    if error is None:
        return 0
    if not isinstance(error, SystemExit):
        error.__traceback__ = _without_own_frames(error.__traceback__)
        sys.excepthook(type(error), error, error.__traceback__)
        return 1
    if error.code is None:
        return 0
    if isinstance(error.code, int):
        return error.code & 0xFF
    sys.stderr.write(f"{error.code}\n")
    return 1


def _without_own_frames(frames: TracebackType | None) -> TracebackType | None:
    while frames and frames.tb_frame.f_code.co_filename.startswith(PACKAGE_DIR):
        frames = frames.tb_next
    return frames
