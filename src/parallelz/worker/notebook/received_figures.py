"""Keeps the figures of a notebook's cell open for all tasks of a map, as the plain loop does.

    fig, ax = plt.subplots()

    def frame(k):
        plt.title(f"step {k}")
        ax.plot(data[k])
        plt.savefig(f"{k}.png")

Engines show and close figures after each task, so the second task would save a blank image.
Only an engine that serves one map may keep them, or later calls would draw on them, too.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from typing import Any


class ReceivedFigures:
    """The open figures that this engine has unpickled. Each is shown only once."""

    def __init__(self) -> None:
        self._kept: list[Any] = []

    @contextlib.contextmanager
    def around_closing(self) -> Iterator[None]:
        """Surround the step after a task that shows and closes its figures."""
        pyplot: Any = sys.modules.get("matplotlib.pyplot")
        get_numbers = getattr(pyplot, "get_fignums", list)
        if not get_numbers():
            yield
            return
        current = pyplot.gcf()
        received = [*filter(_is_unpickled, map(pyplot.figure, get_numbers()))]
        pyplot.figure(current)
        for each in self._kept:
            pyplot.close(each)
        yield
        if get_numbers():  # as with another back end, which closes nothing
            return
        # New ones replace the others, because each item may be a figure.
        self._kept = [each for each in received if each not in self._kept] or received
        for each in self._kept:  # in order, so that they get their numbers again
            pyplot.figure(each)
        if current in self._kept:
            pyplot.figure(current)


def _is_unpickled(figure: Any) -> bool:  # noqa: ANN401 - of matplotlib
    """Return whether a figure comes from a pickle, which lacks the callbacks of artists."""
    return figure.patch.stale_callback is None
