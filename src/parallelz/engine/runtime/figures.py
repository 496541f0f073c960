"""Keeps figures that a task returns out of its output, where they would appear a second time.

matplotlib reopens an open figure in the process that unpickles it, so the user's pyplot
displays it as if it had been drawn there.
"""

from __future__ import annotations

import sys
from types import FrameType
from typing import Any

from parallelz.engine.runtime.user_frames import is_below_task

_PICKLERS = {"cloudpickle", "dill", "pickle"}

_returned: list[object] = []


def track_figures() -> None:
    """From now on, record which figures the engine pickles, anywhere inside a result."""
    figure_class = sys.modules["matplotlib.figure"].Figure
    get_state = figure_class.__getstate__

    def noting(figure: object) -> Any:  # noqa: ANN401 - matplotlib's state
        if _is_pickled_by_engine(sys._getframe(1)):
            _returned.append(figure)
        return get_state(figure)

    figure_class.__getstate__ = noting


def _is_pickled_by_engine(frame: FrameType | None) -> bool:
    """Return False if the task itself copies, saves or publishes the figure."""
    while frame and frame.f_globals.get("__name__", "").partition(".")[0] in _PICKLERS:
        frame = frame.f_back
    return is_below_task(frame)


def close_returned() -> None:
    """Close the figures in the result of the task that has just finished."""
    pyplot = sys.modules.get("matplotlib.pyplot")
    while _returned:
        figure = _returned.pop()
        if pyplot is not None:
            pyplot.close(figure)
