"""Moves matplotlib off the screen in a fork, because only the program can use its windows."""

from __future__ import annotations

import contextlib
import sys

_windows: list[object] = []  # freeing one would talk to the screen


def leave_screen() -> None:
    """Switch matplotlib's pyplot and its open figures to Agg, which draws without windows."""
    if (pyplot := sys.modules.get("matplotlib.pyplot")) is None:
        return
    with contextlib.suppress(AttributeError):  # it has no backend yet, or other private names
        if not pyplot._backend_mod.FigureCanvas.required_interactive_framework:
            return
        figures = pyplot._pylab_helpers.Gcf
        managers = dict(figures.figs)
        figures.figs.clear()
        pyplot.switch_backend("agg")
        for number, old in managers.items():
            _windows.extend((old, old.toolbar))
            old.toolbar = None  # the figure would update it for each new axes
            new = pyplot._backend_mod.FigureCanvas.new_manager(old.canvas.figure, number)
            figures._set_new_active_manager(new)
