"""Echoes what tasks have printed, for callers that get only their values."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from parallelz.client.results.output.display import WIDGET_VIEW, show_bundle, write_safely
from parallelz.client.wire.pending.submission import Submission
from parallelz.ids import EngineId, TaskId
from parallelz.ipython_shell import is_notebook
from parallelz.protocol.outputs import Outputs
from parallelz.protocol.safe_strings import counted

LINES_MAX = 20
CHARACTERS_MAX = 10_000
"""How much of each stream appears here for one call."""

DISPLAYS_MAX = 10
"""How many figures and tables appear for one call, in notebooks only."""


class OutputEcho:
    """Writes the output of the tasks of one call to the current `sys.stdout` and `sys.stderr`.

    In notebooks, it also shows figures and tables; for widgets, see `live_bars`. Equal text
    appears only once.
    Several threads may use it.

    Parameters
    ----------
    has_headings
        Whether to write something like ``[stderr:0]`` in front of the output of a task.
    """

    def __init__(self, *, has_headings: bool) -> None:
        self._has_headings = has_headings
        self._forget()

    def _forget(self) -> None:
        self._shown: set[tuple[str, str]] = set()
        self._lines_left = {"stdout": LINES_MAX, "stderr": LINES_MAX}
        self._displays_left = DISPLAYS_MAX
        self._equal_count = 0  # tasks whose output had appeared before
        self._cut: dict[TaskId, str] = {}  # the first task with omitted output, and the stream
        self._cut_count = 0

    def add(self, submission: Submission, index: int) -> None:
        """Write the output of a task that has ended, unless equal text has appeared."""
        answer = submission.answers[index]
        if answer is not None and answer.outputs is not None:
            self.add_outputs(submission.task_id(index), answer.engine_id, answer.outputs)

    def add_outputs(
        self, task_id: TaskId, engine_id: EngineId | None, outputs: Outputs
    ) -> None:
        """Write the output of a task, unless equal text has appeared."""
        is_equal, cut = False, ""  # the first kind of output that is incomplete
        stdout, stderr = outputs.shown or (outputs.stdout, outputs.stderr)
        for kind, text in (("stdout", stdout), ("stderr", stderr)):
            if not text:
                continue
            if (kind, text) in self._shown:
                is_equal = True
                continue
            heading = f"[{kind}:{engine_id}] " if self._has_headings else ""
            if not self._write(kind, heading, text):
                cut = cut or kind
        if self._has_left_out_displays(engine_id, outputs) or cut:
            self.leave_out(task_id, 1, cut or "outputs")
        self._equal_count += is_equal

    def _has_left_out_displays(self, engine_id: EngineId | None, outputs: Outputs) -> bool:
        """Show the displays of a task in a notebook; return whether there were too many."""
        if not outputs.displays or not is_notebook():
            return False
        displays = [
            display
            for display in msgspec.msgpack.decode(outputs.displays)
            if WIDGET_VIEW not in display["data"]
        ]
        heading = f"[output:{engine_id}] " if self._has_headings else ""
        for display in displays[: self._displays_left]:
            show_bundle(display["data"], heading)
        is_cut = len(displays) > self._displays_left
        self._displays_left = max(self._displays_left - len(displays), 0)
        return is_cut

    def leave_out(self, task_id: TaskId, count: int, kind: str = "stdout") -> None:
        """Record that the output of `count` tasks, one of them `task_id`, is not available."""
        self._cut = self._cut or {task_id: kind}
        self._cut_count += count

    def _write(self, kind: str, heading: str, text: str) -> bool:
        """Write as much of a string as the limit allows; return whether that is all of it."""
        lines_left = self._lines_left[kind]
        if not lines_left:
            return False
        lines = text.splitlines(keepends=True)
        part = "".join(lines[:lines_left])[:CHARACTERS_MAX]
        self._lines_left[kind] = max(lines_left - len(lines), 0)
        self._shown.add((kind, text))
        write_safely(kind, heading + part + "\n" * (not part.endswith("\n")))
        return len(part) == len(text)

    def finish(self) -> None:
        """Report how much was omitted, and reset for the next call."""
        if self._equal_count:
            tasks = counted(self._equal_count, "more task")
            write_safely("stderr", f"(The output of {tasks} was the same.)\n")
        for task_id, kind in self._cut.items():
            tasks = counted(self._cut_count, "task")
            write_safely(
                "stderr",
                f"(Not all output of {tasks} is shown. To see all that a task has written, use"
                f" its id: rc.get_result({task_id!r}).{kind})\n",
            )
        self._forget()


def echo_outputs(submissions: Iterable[Submission], *, has_headings: bool) -> None:
    """Write the output of all tasks that have ended; see `OutputEcho`."""
    echo: OutputEcho | None = None
    for submission in submissions:
        for index, answer in submission.notable_answers():
            if answer.outputs is not None:
                echo = echo or OutputEcho(has_headings=has_headings)
                echo.add(submission, index)
    if echo is not None:
        echo.finish()
