"""Echoes what tasks print, for callers that get only their values."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Any

from parallelz.display.display_data import KINDS, WIDGET_VIEW, show_data
from parallelz.ids import EngineId, TaskId
from parallelz.ipython_shell import is_notebook
from parallelz.safe_strings import counted
from parallelz.system.output import streams
from parallelz.system.output.safe_writes import write_lines_safely, write_news, write_safely

LINES_MAX = 1000
LINES_PER_S = 10
"""How many lines of each stream appear at once for one call, and how many more with time."""

LINE_LENGTH = 100
"""A longer line counts as several."""

DISPLAYS_MAX = 10
ONLY_COPIES_MAX = 1000
"""How many figures and tables appear for one call, and if they cannot be fetched later."""


class _Allowance:
    """Limits how many lines of the tasks' output are shown, so they cannot flood the screen.

    It is a token bucket for stdout or stderr: `LINES_MAX` lines at once, and then
    `LINES_PER_S`.
    """

    def __init__(self) -> None:
        self._left, self._time_s = float(LINES_MAX), time.monotonic()

    def take(self, text: str) -> str:
        """Return as much of a task's output as the rate limit allows now, and use that up."""
        now_s = time.monotonic()
        self._left = min(self._left + (now_s - self._time_s) * LINES_PER_S, LINES_MAX)
        self._time_s = now_s
        taken = []
        for line in text[: int(self._left) * LINE_LENGTH].splitlines(keepends=True):
            if self._left < 1:
                break
            self._left = max(self._left - max(len(line) / LINE_LENGTH, 1), 0.0)
            taken.append(line)
        return "".join(taken)


class OutputEcho:
    """Writes the output of the tasks of one call to the current `sys.stdout` and `sys.stderr`.

    In notebooks, it also shows figures and tables; for widgets, see `LiveEcho`. Equal text
    appears only once. Several threads may use it.

    Parameters
    ----------
    has_headings
        Whether to write something like ``[stderr:0]`` in front of the output of a task.
    is_only_copy
        Whether the output cannot be fetched later. Equal text is repeated then, and a file or
        pipe gets all of it.
    """

    def __init__(self, *, has_headings: bool, is_only_copy: bool = False) -> None:
        self._has_headings = has_headings
        self._is_only_copy = is_only_copy
        self._forget()

    def _forget(self) -> None:
        self._shown: set[tuple[str, int, int]] = set()  # stream, offset and hash of each text
        self._allowances = {kind: _Allowance() for kind in KINDS}
        self._displays_left = ONLY_COPIES_MAX if self._is_only_copy else DISPLAYS_MAX
        self._equal: set[TaskId] = set()  # tasks whose output had appeared before
        self._cut: dict[TaskId, str] = {}  # tasks with omitted output, and its kind
        self._more_cut_count = 0

    def add_text(
        self, task_id: TaskId, engine_id: EngineId | None, kind: str, text: str, offset: int = 0
    ) -> None:
        """Print some of a task's output here, unless it is a repeat or over the rate limit.

        `offset` is how many characters the task wrote to that stream before `text`. Without
        `is_only_copy`, the same text at the same offset counts as a repeat.
        """
        if not text:
            return
        key = (kind, offset, hash(text))
        if key in self._shown:
            self._equal.add(task_id)
            return
        is_limited = not self._is_only_copy or is_notebook() or streams.is_terminal(kind)
        part = self._allowances[kind].take(text) if is_limited else text
        if len(part) < len(text):
            self._cut.setdefault(task_id, kind)
        if part:
            if not self._is_only_copy:
                self._shown.add(key)
            heading = f"[{kind}:{engine_id}] " if self._has_headings else ""
            write_lines_safely(kind, heading + part + "\n" * (not part.endswith("\n")))

    def add_displays(
        self, task_id: TaskId, engine_id: EngineId | None, displays: Sequence[Mapping[str, Any]]
    ) -> None:
        """Show here the figures and tables that a task has displayed on its engine.

        A notebook shows a limited number for each call, so that a large map cannot flood it.
        Elsewhere, images are skipped and the rest is printed as text. Widgets are left to
        `LiveEcho`.
        """
        displays = [display for display in displays if WIDGET_VIEW not in display["data"]]
        if not is_notebook():
            for data in (display["data"] for display in displays):
                if not any(kind.startswith("image/") for kind in data):
                    self.add_text(task_id, engine_id, "stdout", data.get("text/plain", ""))
            return
        heading = f"[output:{engine_id}] " if self._has_headings else ""
        for display in displays[: self._displays_left]:
            show_data(display["data"], heading)
        if len(displays) > self._displays_left:
            self._cut.setdefault(task_id, "outputs")
        self._displays_left = max(self._displays_left - len(displays), 0)

    def leave_out(self, task_id: TaskId, count: int) -> None:
        """Count `count` tasks whose output was discarded, for the note that `finish` prints.

        `task_id` is one of them.
        """
        self._more_cut_count += count - (task_id not in self._cut)
        self._cut.setdefault(task_id, "stdout")

    def finish(self) -> None:
        """Print a note on how many tasks' output was left out as repeated or too long.

        The counts and limits are then reset.
        """
        if self._equal:
            tasks = counted(len(self._equal), "more task")
            write_news(f"(Repeated output of {tasks} is not shown.)\n")
        if self._cut:
            tasks = counted(len(self._cut) + self._more_cut_count, "task")
            remedy = self._remedy(*next(iter(self._cut.items())))
            write_safely("stderr", f"(Not all output of {tasks} is shown. {remedy})\n")
        self._forget()

    def _remedy(self, task_id: TaskId, kind: str) -> str:
        if self._is_only_copy:
            return "To keep all of it, return it or write it to a file."
        return (
            f"To see all that a task has written, use its id: rc.get_result({task_id!r}).{kind}"
        )
