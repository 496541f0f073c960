"""Closes the figures that a task has returned, so that they are not displayed as well."""

from __future__ import annotations

import sys
from types import FrameType
from typing import Any

from parallelz.worker.user_frames import is_below_task

_PICKLERS = {"cloudpickle", "dill", "pickle"}

_returned: list[object] = []


def track_figures() -> None:
    """From now on, record which figures the engine pickles, anywhere inside a result.

    They stay out of the task's output, where they would appear a second time: matplotlib
    reopens an open figure in the process that unpickles it, and the user's pyplot displays it.
    """
    figure_class = sys.modules["matplotlib.figure"].Figure
    get_state = figure_class.__getstate__

    def noting(figure: Any) -> Any:  # noqa: ANN401 - matplotlib's state
        is_of_pyplot = figure.canvas.manager is not None
        if is_of_pyplot and _is_pickled_by_engine(sys._getframe(1)):
            _returned.append(figure)
        return get_state(figure)

    figure_class.__getstate__ = noting


def _is_pickled_by_engine(frame: FrameType | None) -> bool:
    """Return whether the engine is pickling a figure as a result, judging by the call stack.

    Return False if the task itself copies, saves or publishes the figure.
    """
    while frame and frame.f_globals.get("__name__", "").partition(".")[0] in _PICKLERS:
        frame = frame.f_back
    return is_below_task(frame)


def close_returned() -> None:
    pyplot = sys.modules.get("matplotlib.pyplot")
    while _returned:
        figure = _returned.pop()
        if pyplot is not None:
            pyplot.close(figure)
