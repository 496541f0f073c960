"""Lets tasks go on drawing on a figure that the engine has closed after an earlier task.

    def frame(k):
        ax = axes_of_this_worker()
        ax.clear()
        ax.plot(data[k])
        plt.savefig(f"{k}.png")

With no figure open, ``plt.savefig`` would create one, and silently save a blank image. So if a
task has changed the closed figure, and pyplot then needs a current one, it gets that one back.
"""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Callable, Iterator
from typing import Any

from parallelz.system.python.internals import figure_managers


class ReusedFigure:
    """The figure that was current when the engine last closed one.

    `at_change` is called when a task changes it, and must arrange for `around_closing`.
    """

    def __init__(self, at_change: Callable[[], object]) -> None:
        self._at_change = at_change
        self._figure: Any = None
        self._is_changed = self._is_reopened = self._has_closed = False

    @contextlib.contextmanager
    def around_closing(self) -> Iterator[None]:
        """Surround the step after a task that shows and closes its figures."""
        pyplot: Any = sys.modules.get("matplotlib.pyplot")
        get_numbers = getattr(pyplot, "get_fignums", list)
        current = pyplot.gcf() if get_numbers() else None
        managers: list[Any] = [*figure_managers().values()]
        canvases = {each.canvas.figure: type(each.canvas) for each in managers}
        if self._is_reopened:
            pyplot.close(self._figure)  # it has been shown, and a movie has many frames
        yield
        for figure, canvas_class in canvases.items():
            # matplotlib 3.11 leaves a closed figure a canvas without `buffer_rgba`.
            if type(figure.canvas) is not canvas_class:
                canvas_class(figure)  # attaches itself
        if current is not None and not get_numbers():
            self._watch(current, pyplot)
        self._is_changed = self._is_reopened = self._has_closed = False

    def _watch(self, figure: Any, pyplot: Any) -> None:  # noqa: ANN401 - of matplotlib
        if self._figure is None:
            pyplot.gcf = self._reopening(pyplot)
            pyplot.close = self._noting(pyplot.close)
        self._figure = figure
        note = functools.partial(self._note_change, figure)
        figure.stale_callback = note
        for artist in figure.findobj():  # those of an unpickled figure report to nobody
            artist.stale_callback = artist.stale_callback or note

    def _note_change(self, figure: object, _artist: object, _is_stale: bool) -> None:  # noqa: FBT001
        if figure is self._figure and not self._is_changed:
            self._is_changed = True
            self._at_change()

    def _reopening(self, pyplot: Any) -> Callable[[], object]:  # noqa: ANN401 - that module
        get_current = pyplot.gcf

        @functools.wraps(get_current)
        def gcf() -> object:
            is_done = self._is_reopened or self._has_closed
            if self._is_changed and not (is_done or pyplot.get_fignums()):
                self._is_reopened = True
                pyplot.figure(self._figure)
            return get_current()

        return gcf

    def _noting(self, close: Callable[..., object]) -> Callable[..., object]:
        @functools.wraps(close)
        def noting(*args: object, **options: object) -> object:
            # This task expects a new figure, even if a shared `Normalize` changes the old one.
            self._has_closed = True
            self._at_change()  # which resets that after the task
            return close(*args, **options)

        return noting
