"""Lines that are redrawn below all other output, and the progress bars of tasks in them."""

from __future__ import annotations

import re
import shutil
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from itertools import chain
from operator import attrgetter
from typing import Any

import msgspec

from parallelz.client.results.output.display import WIDGET_VIEW, HeadedWriter, show_bundle
from parallelz.client.results.task_group import watching
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.pending.live_output import LiveTask
from parallelz.client.wire.pending.submission import Submission
from parallelz.ipython_shell import is_notebook
from parallelz.system import streams
from parallelz.system.lending import lenders

LINES_MAX = 16

_COLOUR = re.compile(r"\x1b\[[\d;]*m")
SHORT_CALL_S = 0.01  # preparing for bars would take a noticeable part of a shorter call
PERIOD_S = 0.1
WIDGETS_COUNT_MAX = 20
"""How many widgets of tasks one call displays."""


class TerminalLines:
    """Draws lines at the bottom of the terminal. The cursor must be at the start of a line."""

    def __init__(self) -> None:
        self._shown: list[str] = []

    def show(self, lines: Sequence[str]) -> None:
        """Replace the lines; the first `LINES_MAX` appear."""
        size = shutil.get_terminal_size()
        lines = [_COLOUR.sub("", line) for line in shortened(lines, size.lines - 2)]
        lines = [line[: size.columns - 1] for line in lines]
        if lines == self._shown:
            return
        up = f"\x1b[{len(self._shown) - 1}A" if len(self._shown) > 1 else ""
        self._shown = lines
        # In one piece, so that nothing flickers.
        streams.write("stderr", f"\r{up}\x1b[J" + "\n".join(lines))


class NotebookLines:
    """Shows lines in a separate display below the cell."""

    def __init__(self) -> None:
        self._shown = ""
        self._handle: Any = None  # of IPython's display

    def show(self, lines: Sequence[str]) -> None:
        """Replace the lines; the first `LINES_MAX` appear."""
        self.replace("\n".join(shortened(lines, LINES_MAX)))

    def replace(self, text: str) -> None:
        """Show a text of any length in place of the previous one."""
        if text == self._shown:
            return
        from IPython.display import display

        self._shown = text
        # Nothing, and not an empty text, which would stay in the notebook as an empty line.
        bundle = {"text/plain": text.removesuffix("\n")} if text else {}
        if self._handle is None:
            self._handle = display(bundle, raw=True, display_id=True)  # type: ignore[no-untyped-call]
        else:
            self._handle.update(bundle, raw=True)


LiveLines = TerminalLines | NotebookLines
"""A place for lines that change."""


def shortened(lines: Sequence[str], count_max: int) -> list[str]:
    """Return the first lines, and a note about the others."""
    count_max = max(min(count_max, LINES_MAX), 1)
    if len(lines) <= count_max:
        return list(lines)
    left_out = len(lines) - count_max + 1
    return [*lines[: count_max - 1], f"... and {left_out} more"]


def live_lines() -> LiveLines | None:
    """Return a place for lines that change; None if output goes to a file or a pipe."""
    if is_notebook():
        return NotebookLines()
    return TerminalLines() if streams.is_terminal() else None


# -- the bars of a call ----------------------------------------------------------------


def ends_quietly(connection: Connection, call: Submission | None) -> bool:
    """Wait for `SHORT_CALL_S` at most; return whether a call has ended without any output."""
    if call is None or lenders:  # in a task, the wait would delay lending its engine
        return False
    if not connection.wait(lambda: not call.pending_count, SHORT_CALL_S):
        return False
    return not call.unsliced if call.answer is None else call.answer.outputs is None


def live_bars(
    submissions: Callable[[], Sequence[Submission]], *, has_headings: bool
) -> AbstractContextManager[object]:
    """Show the progress bars of tasks at a prompt or in a notebook, during a ``with`` block.

    These are lines that tasks overwrite and, in notebooks, widgets. All other output appears
    when the tasks have ended; see `OutputEcho`.
    """
    lines = live_lines()
    if lines is None:
        return nullcontext()
    return _LiveBars(lines, submissions(), HeadedWriter(has_headings=has_headings)).shown()


class _LiveBars:
    """Draws the bars in a separate thread, which starts with the first bar."""

    def __init__(
        self, lines: LiveLines, submissions: Sequence[Submission], writer: HeadedWriter
    ) -> None:
        self._lines = lines
        self._submissions = submissions
        self._writer = writer
        self._looked: Counter[tuple[Submission, int]] = Counter()  # displays, by task
        self._widget_count = 0
        self._thread: threading.Thread | None = None
        self._once = iter([True])  # so that only one caller starts the thread
        self._has_news = False
        self._is_over = threading.Event()

    @contextmanager
    def shown(self) -> Iterator[None]:
        try:
            with watching(self._submissions, self._note, is_live=True):
                self._note()  # a bar may have arrived already
                yield
        finally:
            self._is_over.set()
            if self._thread is not None:
                self._thread.join()
                self._lines.show([])
            self._show_widgets()
            if (left_out := self._widget_count - WIDGETS_COUNT_MAX) > 0:
                streams.write(
                    "stderr",
                    f"({left_out} more widgets of these tasks are not shown. For progress bars"
                    " in many tasks, use tqdm.auto: they take less space.)\n",
                )

    def _note(self, *_: object) -> None:
        """Have the lines drawn; called from any thread."""
        self._has_news = True
        is_needed = self._thread is None and any(map(_shown_by, self._submissions))
        if is_needed and next(self._once, False):
            self._thread = threading.Thread(
                target=self._draw, name="parallelz-bars", daemon=True
            )
            self._thread.start()

    def _draw(self) -> None:
        while not self._is_over.is_set():
            if self._has_news:
                self._has_news = False
                self._show_widgets()
                tasks = [task for each in self._submissions for task in _shown_by(each)]
                tasks.sort(key=attrgetter("engine_id"))
                lines = [
                    self._writer.changing_lines(task.engine_id, task.changing) for task in tasks
                ]
                self._lines.show(list(chain(*lines)))
            self._is_over.wait(PERIOD_S)

    def _show_widgets(self) -> None:
        """Display the new widgets of tasks, in a notebook."""
        for submission in self._submissions if isinstance(self._lines, NotebookLines) else ():
            for index, displays in _displays_of(submission):
                new = displays[self._looked[submission, index] :]
                self._looked[submission, index] = len(displays)
                for display in (each for each in new if WIDGET_VIEW in each["data"]):
                    self._widget_count += 1
                    if self._widget_count <= WIDGETS_COUNT_MAX:
                        show_bundle(display["data"], "")


def _displays_of(submission: Submission) -> Iterator[tuple[int, list[dict[str, Any]]]]:
    """Yield what tasks have displayed, with their indices."""
    for index, task in list((submission.live or {}).items()):
        yield index, task.displays
    for index, answer in submission.notable_answers():
        outputs = answer.outputs
        if outputs is not None and outputs.displays:
            yield index, msgspec.msgpack.decode(outputs.displays)


def _shown_by(submission: Submission) -> list[LiveTask]:
    """Return the running tasks that may have a progress bar."""
    live = submission.live
    tasks = list(live.values()) if live else ()
    return [task for task in tasks if any(task.changing) or task.displays]
