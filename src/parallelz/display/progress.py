"""The progress bar. tqdm formats it, and is imported late, because that is slow."""

from __future__ import annotations

import math
import os
import sys
import textwrap
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Any, Self

from parallelz.display.debugger_time import last_closed_s
from parallelz.display.live_lines import NotebookLines, TerminalLines, live_lines
from parallelz.ipython_shell import running_shell
from parallelz.system.output import streams
from parallelz.system.output.safe_writes import write_safely
from parallelz.system.python.signal_delay import signal_delay

FORMAT = "{l_bar}{bar}| {n_fmt}/{total_fmt} [{elapsed}<{left}, {rate_fmt}{postfix}]"
"""The format of tqdm, but with our own estimate of the remaining time."""

FIGURES_FORMAT = FORMAT.partition("| ")[2]
_PLAIN_BAR_LENGTH = 10  # where the width of the line is unknown

LINE_PERIOD_S = 5.0
"""The least time between two lines of a progress bar, where stderr is no terminal."""

SHOW_PERIOD_S = 0.1

LASTING_S = 2.0
"""In a loop of maps, a bar appears only after this time. So old must an item be to be named."""

FindOldest = Callable[[], tuple[range, float] | None]
"""If few tasks are left, returns the one that has run longest.

That is the numbers of its items, and its start by `time.monotonic`. The bar shows no arguments,
because they may hold a token, and its lines stay in the log of a run that has succeeded.
"""

recent_bars: deque[tuple[str, int]] = deque(maxlen=3)
"""The label of each, and the number of its notebook cell."""


_HTML = (
    '<div>{label}<progress value="{done}" max="{total}" style="width:20em;{style}"></progress>'
    " {figures}</div><div>{reason}</div>"
)


class Bar:
    """A progress bar, for a ``with`` block: HTML in notebooks, and text in a terminal.

    Elsewhere, for example in the log of a batch job, it writes a line now and then.

    Parameters
    ----------
    total
        0: unknown.
    done
        The initial progress. It does not count for the rate.

    Attributes
    ----------
    left_s
        The time that is left. None: what the rate so far suggests.
    setbacks
        A phrase such as ``"2 failures"``.
    reason
        Why the bar stands still.
    find_oldest
        It is called for each drawing, once the bar has lasted.
    """

    def __init__(self, total: int, unit: str, label: str = "", *, done: int = 0) -> None:
        self.done = self._initial = done
        self.left_s: float | None = None
        self.setbacks = self.reason = ""
        self.has_failed = False
        self.find_oldest: FindOldest | None = None
        self._note = ""  # below the bar
        self._waited_s = 0.0  # for the oldest task, or else for any progress
        self._total, self._unit, self._label = total, unit, label
        self._lines = live_lines()
        self._began_s, self._logged_s = time.monotonic(), -math.inf
        self._initial_s = self._began_s  # the rate is measured from then on
        self._changed = done, self._began_s  # the latest count, and when it was first drawn
        self._logged = (-1, False)  # the count, and whether there was a note
        self._is_disabled = os.environ.get("TQDM_DISABLE", "").lower() not in ("", "0", "false")
        this = label, getattr(running_shell(), "execution_count", 0)
        self._is_in_loop = bool(label) and recent_bars.count(this) == recent_bars.maxlen
        recent_bars.append(this)

    def __enter__(self) -> Self:
        self.show()
        return self

    def __exit__(self, *_: object) -> None:
        self.reason, self.find_oldest = "", None
        if not self.is_visible():
            return
        if isinstance(self._lines, NotebookLines):
            self.show()
            return
        self.hide()
        write_safely("stderr", f"{self._text()}\n")

    def show(self) -> None:
        """Redraw the progress bar with its current count, and the reason if it stands still.

        Setting attributes such as `done` draws nothing, so call this periodically.
        """
        if not self.is_visible():
            return
        self._look()
        if self._lines is None:
            self._log()
        elif isinstance(self._lines, NotebookLines):
            self._lines.replace(f"{self._text()}\n{self._note}".rstrip(), self._html())
        else:
            reason = textwrap.wrap(self._note, max(_width(), 1))
            self._lines.show([self._text(), *reason])

    def _look(self) -> None:
        """Find out how long the bar has been waiting, and for what."""
        now_s = time.monotonic()
        if self.done != self._changed[0]:
            self._changed = self.done, now_s
        self._note, self._waited_s = self.reason, now_s - self._changed[1]
        if self.reason or self.find_oldest is None or now_s - self._began_s < LASTING_S:
            return
        if (oldest := self.find_oldest()) is None or now_s - oldest[1] < LASTING_S:
            return
        items, began_s = oldest
        self._waited_s = now_s - began_s
        which = f"the chunk of items {items[0]} to {items[-1]}"
        if len(items) == 1:
            which = f"item {items[0]}"
        self._note = f"{which} has run for {_tqdm().format_interval(self._waited_s)}"

    def skip(self, count: int) -> None:
        """Count items that took no work, and so do not count for the rate."""
        self.done += count
        self._initial += count

    def hide(self) -> None:
        """In a terminal, make room for the program's own output until the next `show`."""
        if isinstance(self._lines, TerminalLines):
            self._lines.show([])

    def is_visible(self) -> bool:
        """Return whether `show` would draw the bar now."""
        if self.has_failed or time.monotonic() - self._began_s >= LASTING_S:
            self._is_in_loop = False
        return not (self._is_disabled or self._is_in_loop)

    def _log(self) -> None:
        """Write the progress as a plain line to stderr, where a bar cannot be redrawn.

        The lines come less often as time passes, so that the log stays short.
        """
        now_s, state = time.monotonic(), (self.done, bool(self._note))
        period_s = max(LINE_PERIOD_S, (now_s - self._began_s) / 20)
        if state != self._logged and now_s - self._logged_s >= period_s:
            self._logged_s, self._logged = now_s, state
            write_safely("stderr", f"{self._text()}\n{self._note}".rstrip() + "\n")

    def _rate(self) -> float | None:
        """Return how many items finish per second; None if none has since measuring began.

        The measurement starts again after a debugger has closed, because time at a breakpoint
        would distort it.
        """
        now_s = time.monotonic()
        if last_closed_s[0] > self._initial_s:
            self._initial, self._initial_s = self.done, now_s
        count, span_s = self.done - self._initial, now_s - self._initial_s
        return count / span_s if count and span_s else None

    def _text(self, form: str = FORMAT) -> str:
        elapsed_s, rate = time.monotonic() - self._began_s, self._rate()
        if full := self._text_without_work(form, elapsed_s):
            return full
        tqdm = _tqdm()
        # An estimate from the durations of tasks would include their time in the debugger.
        is_debugged = self._initial_s > self._began_s and self.done < self._total
        left_s = None if is_debugged else self.left_s
        if left_s is None and rate and self._total:
            left_s = (self._total - self.done) / rate
            if self.done < self._total and self._waited_s >= max(left_s, 1):
                left_s = None  # the last items are not like the others
        if left_s is not None and self.done < self._total and elapsed_s >= 1:
            left_s = max(left_s, 1)  # 00:00 would say that it has ended
        left = "?" if left_s is None else tqdm.format_interval(left_s)
        if rate is None:  # tqdm would show "?task/s", also when the cache had all results
            form = form.replace(", {rate_fmt}", "")
        text: str = tqdm.format_meter(
            self.done,
            self._total or None,
            elapsed_s,
            ncols=self._columns(),
            prefix=self._label,
            ascii=_is_ascii(),
            unit=self._unit,
            rate=rate,
            bar_format=form.replace("{left}", left) if self._total else None,
            postfix=self.setbacks,
            initial=self._initial,
        )
        return text

    def _text_without_work(self, form: str, elapsed_s: float) -> str:
        """Return what tqdm writes for a bar that was full at once; "" for any other bar.

        That is the bar of a map whose results are all in the cache, which has no tasks to
        overlap with the import.
        """
        is_full = self._initial == self.done == self._total > 0
        if not is_full or self.left_s or self.setbacks or elapsed_s >= 1:
            return ""
        figures = f"{self.done}/{self.done} [00:00<{'?' if self.left_s is None else '00:00'}]"
        if form == FIGURES_FORMAT:
            return figures
        head = f"{self._label.removesuffix(': ')}: 100%|" if self._label else "100%|"
        columns = self._columns()
        room = _PLAIN_BAR_LENGTH if columns is None else columns - len(f"{head}| {figures}")
        if room <= 0 or not (head.isascii() and head.isprintable()):
            return ""  # tqdm knows how wide each character is, and where to cut
        return f"{head}{('#' if _is_ascii() else '█') * room}| {figures}"

    def _columns(self) -> int | None:
        """Return the width of the line in a terminal, and None elsewhere."""
        is_terminal = self._lines is not None and not isinstance(self._lines, NotebookLines)
        return _width() if is_terminal else None

    def _html(self) -> str:
        import html  # only notebooks need it

        if not self._total:  # any bar would look full
            return f"<div>{html.escape(self._text())}</div>"
        return _HTML.format(
            label=html.escape(self._label and f"{self._label}: "),
            done=self.done,
            total=max(self._total, self.done),
            style="accent-color:#d32f2f" if self.has_failed else "",
            figures=html.escape(self._text(FIGURES_FORMAT)),
            reason=html.escape(self._note),
        )


def with_bar[T](items: Iterable[T], total: int, label: str) -> Iterator[T]:
    """Yield `items` unchanged, while a progress bar counts them.

    A `total` of 0 means that it is unknown.
    """
    with Bar(total, "task", label) as bar:
        shown_s = 0.0
        for item in items:
            bar.done += 1
            if time.monotonic() - shown_s >= SHOW_PERIOD_S:
                shown_s = time.monotonic()
                bar.show()
            yield item


@cache
def _tqdm() -> Any:  # noqa: ANN401 - its class cannot be named before the import
    # Tasks run already, and Python would ignore a Ctrl-C in one of importlib's callbacks.
    with signal_delay.held():
        from tqdm.std import tqdm
    return tqdm


def _is_ascii() -> bool:
    return "utf" not in str(getattr(sys.stderr, "encoding", "")).lower()


def _width() -> int:
    return (
        streams.terminal_size().columns - 3
    )  # so that the ^C of Ctrl-C does not wrap the line
