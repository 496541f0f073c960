"""Leads `breakpoint` and the usual `set_trace` functions of a worker to its own debugger."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import partial
from types import FrameType

from parallelz.system.python.after_import import call_after_import

WITH_SET_TRACE = ("pdb", "IPython.core.debugger", "IPython.terminal.debugger", "ipdb")
"""Modules whose `set_trace` does the same as `breakpoint`."""

_stoppers: list[Callable[[FrameType], object]] = []


def catch_breakpoints(stop_at: Callable[[FrameType], object]) -> None:
    """Make `breakpoint` and `set_trace` in this worker call `stop_at`, instead of pdb.

    `stop_at` gets the caller's frame, and starts a debugger that the user can reach. The usual
    one would read the worker's own stdin, where nobody types.
    """
    _stoppers[:] = [stop_at]
    sys.breakpointhook = _on_breakpoint
    for name in WITH_SET_TRACE:
        call_after_import(name, partial(_replace_set_trace, name), now=True)


def _on_breakpoint(*args: object, **kwargs: object) -> object:
    if "PYTHONBREAKPOINT" in os.environ:  # the user wants another debugger, or none
        return sys.__breakpointhook__(*args, **kwargs)
    _stoppers[0](sys._getframe(1))
    return None


def set_trace(frame: FrameType | None = None, *_: object, **__: object) -> None:
    """Stop the calling function in the worker's debugger, which the user can reach."""
    _stoppers[0](frame if isinstance(frame, FrameType) else sys._getframe(1))


def _replace_set_trace(name: str) -> None:
    sys.modules[name].set_trace = set_trace  # type: ignore[attr-defined]
