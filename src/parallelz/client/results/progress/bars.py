"""Progress bars."""

from __future__ import annotations

import sys
from types import TracebackType
from typing import Any, Protocol, Self, cast

from parallelz.ipython_shell import is_notebook
from parallelz.system import streams

FORMAT = "{l_bar}{bar}| {n_fmt}/{total_fmt} [{elapsed}<{left}, {rate_fmt}{postfix}]"
"""The format of tqdm, but with our own estimate of the remaining time."""

LINE_PERIOD_S = 5.0
"""Between two lines of a progress bar, where stderr is no terminal."""


class Bar(Protocol):
    """The methods of a progress bar that parallelz uses."""

    n: float
    leave: bool | None
    left_s: float | None  # shown as the time that is left; None: unknown

    def update(self, n: float = 1) -> object:
        """Advance by `n`."""
        ...

    def set_postfix_str(self, s: str = "", refresh: bool = True) -> object:  # noqa: FBT001, FBT002
        """Show a text after the rate."""
        ...

    def turn_red(self) -> None:
        """Show that something has failed, from now on."""
        ...

    def close(self) -> object:
        """End the bar, which stays visible if `leave` is True."""
        ...

    def __enter__(self) -> Self: ...

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
        /,
    ) -> None: ...


class _Lines:
    """Writes each state of a progress bar as a line of stderr."""

    def write(self, text: str) -> None:
        """Write a state, without the characters that move a cursor."""
        if state := text.strip():
            streams.write("stderr", f"{state}\n")

    def flush(self) -> None:
        """Do nothing, because each state is written at once."""


def progress_bar(
    total: int, unit: str, label: str = "", *, done: int = 0, is_estimated: bool = False
) -> Bar:
    """Return a progress bar: a widget in notebooks, text in a terminal.

    Elsewhere, for example in the log of a batch job, it writes a line every few seconds if
    there is progress.

    Parameters
    ----------
    done
        The initial progress. It does not count for the rate.
    is_estimated
        Whether to show `Bar.left_s`, and not the estimate of tqdm, which expects a steady rate.
    """
    from tqdm.auto import tqdm  # slow to import, and seldom needed

    class OwnBar(tqdm):  # type: ignore[type-arg]
        monitor_interval = 0  # no thread that refreshes bars: ours are updated all the time
        left_s: float | None = None
        container: Any  # the widget, in notebooks
        is_red = False

        def turn_red(self) -> None:
            """Show that something has failed, from now on."""
            self.is_red = True
            if handle is not None:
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
            if is_open and handle is not None and self.leave:
                if self.is_red:
                    self.turn_red()  # tqdm has made a full bar green
                handle.update(self.container)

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
        start |= {"file": _Lines(), "position": 0, "mininterval": LINE_PERIOD_S, "miniters": 1}
    handle: Any = None
    if is_notebook() and _is_widget(tqdm):
        from IPython.display import display

        bar = OwnBar(**start, display=False)
        handle = display(bar.container, display_id=True)  # type: ignore[no-untyped-call]
        return cast(Bar, bar)
    return cast(Bar, OwnBar(**start))


def _is_widget(kind: type) -> bool:
    """Return whether tqdm has chosen its bars for notebooks, which need ipywidgets."""
    from tqdm.notebook import tqdm_notebook

    return issubclass(kind, tqdm_notebook)


def bar_text(done: int, total: int, unit: str, label: str, elapsed_s: float) -> str:
    """Return a progress bar as one line of text, which changes at most once per second."""
    from tqdm import tqdm

    has_blocks = (getattr(sys.stderr, "encoding", None) or "").lower().startswith("utf")
    return str(
        tqdm.format_meter(
            done, total, int(elapsed_s), prefix=label, unit=unit, ascii=not has_blocks
        )
    )
