"""Progress bars. Import this module late, because tqdm is slow to import and seldom needed."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tqdm.auto import tqdm

from parallelz.client.results.progress.estimate import Estimate
from parallelz.client.results.progress.summary import Summary
from parallelz.client.results.task_group import deadline_of, time_left
from parallelz.ipython_shell import is_notebook
from parallelz.protocol.states import FAILED
from parallelz.system import streams

FORMAT = "{l_bar}{bar}| {n_fmt}/{total_fmt} [{elapsed}<{left}, {rate_fmt}{postfix}]"
"""The format of tqdm, but with our own estimate of the remaining time."""

LINE_PERIOD_S = 5.0
"""Between two lines of a progress bar, where stderr is no terminal."""


class _Lines:
    """Writes each state of a progress bar as a line of stderr."""

    def write(self, text: str) -> None:
        """Write a state, without the characters that move a cursor."""
        if state := text.strip():
            streams.write("stderr", f"{state}\n")

    def flush(self) -> None:
        """Do nothing, because each state is written at once."""


class Bar(tqdm):  # type: ignore[type-arg]
    """A progress bar: a widget in notebooks, text in a terminal.

    Elsewhere, for example in the log of a batch job, it writes a line every few seconds if
    there is progress.

    Parameters
    ----------
    done
        The initial progress. It does not count for the rate.
    is_estimated
        Whether to show `Bar.left_s`, and not the estimate of tqdm, which expects a steady rate.
    """

    monitor_interval = 0  # no thread that refreshes bars: ours are updated all the time
    left_s: float | None = None  # shown as the time that is left; None: unknown
    container: Any  # the widget, in notebooks
    _handle: Any = None  # of its display
    _is_red = False

    def __init__(
        self,
        total: int,
        unit: str,
        label: str = "",
        *,
        done: int = 0,
        is_estimated: bool = False,
    ) -> None:
        start: dict[str, Any] = {
            "total": total,
            "unit": unit,
            "desc": label or None,
            "initial": done,
            "smoothing": 0,  # the rate since the start: several tasks often end together
            "bar_format": FORMAT if is_estimated else None,
            "miniters": 0,  # update the time even without progress
        }
        if not (is_notebook() or streams.is_terminal()):
            start.update(file=_Lines(), position=0, mininterval=LINE_PERIOD_S, miniters=1)
        # tqdm chooses its bars for notebooks only if ipywidgets is installed.
        if is_notebook() and _are_widgets():
            from IPython.display import display

            super().__init__(**start, display=False)
            self._handle = display(self.container, display_id=True)  # type: ignore[no-untyped-call]
        else:
            super().__init__(**start)

    def turn_red(self) -> None:
        """Show that something has failed, from now on."""
        self._is_red = True
        if self._handle is not None:
            self.container.children[1].bar_style = "danger"
        elif is_notebook() or streams.is_terminal():
            self.colour = "red"

    @property
    def format_dict(self) -> dict[str, Any]:
        """Return what can be used in the format of the bar."""
        known = dict(super().format_dict)
        left = "?" if self.left_s is None else self.format_interval(self.left_s)
        return known | {"left": left}

    def close(self) -> None:
        """End the bar. Saved notebooks keep its text, which must say how far it came."""
        is_open = not self.disable  # and False when it is closed again at its deletion
        super().close()
        if is_open and self._handle is not None and self.leave:
            if self._is_red:
                self.turn_red()  # tqdm has made a full bar green
            self._handle.update(self.container)


def follow(
    bar: Bar,
    estimate: Estimate,
    wait_briefly: Callable[[], bool],
    summarize: Callable[[], Summary],
    progress: Callable[[], int],
    limit_s: float | None,
) -> None:
    """Update a bar after each `wait_briefly`, until that returns True or the time is up.

    Unlike `summarize`, `progress` may ask the history.
    """
    until_s = deadline_of(limit_s)
    while True:
        is_over = wait_briefly()
        summary = summarize()
        bar.set_postfix_str(", ".join(summary.setbacks()), refresh=False)
        if summary.states[FAILED]:
            bar.turn_red()
        bar.left_s = estimate.left_s()
        bar.update(progress() - bar.n)
        if is_over or time_left(until_s) == 0:
            return


def _are_widgets() -> bool:
    from tqdm.notebook import tqdm_notebook

    return issubclass(tqdm, tqdm_notebook)
