"""Ends the idle threads of libraries that start new ones at their next use; only for Linux."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Iterable
from traceback import walk_stack

from parallelz.system.python.named_classes import imported

_OMP_PAUSE_SOFT = 1
_HIGHS = ("scipy.optimize._highspy._core._Highs", "highspy.Highs")


def end_idle_threads(libraries: Iterable[str]) -> None:
    """End the idle threads of GNU OpenMP and HiGHS, so that forking is safe.

    `libraries` are the paths of the shared libraries in this process.
    """
    import ctypes  # slow

    for path in libraries:  # each wheel brings its own copy
        if sys.platform == "linux" and os.path.basename(path).startswith("libgomp"):
            with contextlib.suppress(OSError, AttributeError):  # deleted, or older than GCC 9
                ctypes.CDLL(path, os.RTLD_NOLOAD).omp_pause_resource_all(_OMP_PAUSE_SOFT)
    callers = (frame.f_globals.get("__package__") for frame, _ in walk_stack(sys._getframe()))
    if "highspy" not in callers:  # in a callback, the solver still needs its threads
        for highs in imported(*_HIGHS):
            if reset := getattr(highs, "resetGlobalScheduler", None):
                reset(True)  # noqa: FBT003 - wait for their end; it takes no keywords
