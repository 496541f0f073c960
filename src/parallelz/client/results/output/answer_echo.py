"""Echoes the output that has come from a cluster with the answers of tasks."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from parallelz.client.wire.pending.submission import Submission
from parallelz.display.display_data import KINDS
from parallelz.display.echo import OutputEcho
from parallelz.ids import EngineId, TaskId
from parallelz.ipython_shell import is_notebook
from parallelz.protocol.outputs import Outputs


class AnswerEcho(OutputEcho):
    """An `OutputEcho` that takes the output from the answers of finished tasks."""

    def add(self, submission: Submission, index: int) -> None:
        answer = submission.answers[index]
        if answer is not None and answer.outputs is not None:
            self.add_outputs(submission.task_id(index), answer.engine_id, answer.outputs)

    def add_outputs(
        self, task_id: TaskId, engine_id: EngineId | None, outputs: Outputs
    ) -> None:
        texts = outputs.shown or (outputs.stdout, outputs.stderr)
        for kind, text in zip(KINDS, texts, strict=True):
            self.add_text(task_id, engine_id, kind, text)
        if outputs.displays and is_notebook():
            self.add_displays(task_id, engine_id, msgspec.msgpack.decode(outputs.displays))


def echo_outputs(submissions: Iterable[Submission], *, has_headings: bool) -> None:
    echo: AnswerEcho | None = None
    for submission in submissions:
        for index, answer in submission.notable_answers():
            if answer.outputs is not None:
                echo = echo or AnswerEcho(has_headings=has_headings)
                echo.add(submission, index)
    if echo is not None:
        echo.finish()
