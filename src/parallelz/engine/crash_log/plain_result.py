"""The result of an ordinary task."""

from __future__ import annotations

import msgspec

from parallelz.ids import TaskId
from parallelz.protocol.messages import TaskFinished


class PlainResult(msgspec.Struct, gc=False, frozen=True):
    """The whole report of a task that succeeded without output or buffers."""

    started_s: float
    completed_s: float
    data: bytes

    def message(self, task_id: TaskId, run: int) -> TaskFinished:
        """Return the message that reports it on its own."""
        return TaskFinished(task_id, "ok", self.started_s, self.completed_s, self.data, run=run)
