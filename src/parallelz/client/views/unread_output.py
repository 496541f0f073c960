"""Keeps the output of an executor's tasks, for programs that never read their results."""

from __future__ import annotations

from parallelz.client.results.output.echo import LINES_MAX, OutputEcho
from parallelz.client.wire.pending.submission import Submission
from parallelz.ids import EngineId, TaskId
from parallelz.protocol.outputs import Outputs


class UnreadOutput:
    """Keeps the output of finished tasks until their results are read.

    It keeps as many outputs as `OutputEcho` would write, and counts the others.
    """

    def __init__(self) -> None:
        self._kept: dict[TaskId, tuple[EngineId, Outputs]] = {}
        self._left_out: TaskId | None = None  # the latest one that was only counted
        self._left_out_count = 0

    def add(self, submission: Submission, index: int = 0) -> None:
        """Keep the output of a task, if it has printed anything."""
        outputs = _printed(submission, index)
        answer = submission.answers[index]
        if outputs is None or answer is None:
            return
        if len(self._kept) < LINES_MAX:
            self._kept[submission.task_id(index)] = (answer.engine_id, outputs)
        else:
            self._left_out = submission.task_id(index)
            self._left_out_count += 1

    def drop(self, submission: Submission, index: int = 0) -> None:
        """Forget the output of a task, because its reader shows it."""
        if self._kept.pop(submission.task_id(index), None) is None and _printed(
            submission, index
        ):
            self._left_out_count -= 1

    def show(self) -> None:
        """Write everything to `sys.stdout` and `sys.stderr`, and forget it."""
        kept, self._kept = self._kept, {}
        count, self._left_out_count = self._left_out_count, 0
        echo = OutputEcho(has_headings=True)
        for task_id, (engine_id, outputs) in kept.items():
            echo.add_outputs(task_id, engine_id, outputs)
        if self._left_out is not None and count > 0:
            echo.leave_out(self._left_out, count)
        echo.finish()


def _printed(submission: Submission, index: int) -> Outputs | None:
    answer = submission.answers[index]
    outputs = None if answer is None else answer.outputs
    return outputs if outputs is not None and (outputs.stdout or outputs.stderr) else None
