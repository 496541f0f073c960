"""Separates the user's frames from those of the worker and IPython, which run their code."""

from __future__ import annotations

import sys
from pathlib import Path
from types import FrameType, TracebackType

from parallelz.errors import PACKAGE_DIR

RUNNER_FILE = str(Path(PACKAGE_DIR, "engine", "tasks", "runner.py"))
_BARE_WORKER_FILE = str(Path(PACKAGE_DIR, "parallel_map", "bare", "worker.py"))


def files_to_skip() -> list[str]:
    """Return the directories to hide in a task's traceback, besides that of parallelz.

    That is IPython's directory, if it has been imported. Its frames only run the user's code,
    and would distract from the error.
    """
    ipython = sys.modules.get("IPython")
    return [] if ipython is None else [str(Path(ipython.__file__ or "").parent)]


def is_ours(frame: FrameType) -> bool:
    """Return whether a stack frame runs code of parallelz or IPython, not of the user."""
    return frame.f_code.co_filename.startswith((PACKAGE_DIR, *files_to_skip()))


def is_below_task(frame: FrameType | None) -> bool:
    """Return whether a frame is the engine's own code around a task, not code inside it.

    That is so if only frames of parallelz and IPython lie between it and the code that runs
    tasks.
    """
    while frame is not None and is_ours(frame):
        if frame.f_code.co_filename in (RUNNER_FILE, _BARE_WORKER_FILE):
            return True
        frame = frame.f_back
    return False


def users_part(trace: TracebackType | None) -> TracebackType | None:
    """Return a traceback without its leading frames of parallelz and IPython."""
    while trace is not None and is_ours(trace.tb_frame):
        trace = trace.tb_next
    return trace
