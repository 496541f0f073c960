"""The result of an ordinary task."""

from __future__ import annotations

import msgspec

from parallelz.ids import TaskId
from parallelz.protocol.messages import TaskFinished


class PlainResult(msgspec.Struct, gc=False, frozen=True):
    """All that there is to report about a task that succeeded, has no output and no buffers."""

    started_s: float
    completed_s: float
    data: bytes
    head: bytes = b""  # as in `BatchFinished`

    def message(self, task_id: TaskId, run: int) -> TaskFinished:
        """Return the message that reports it on its own."""
        data = self.head + self.data
        return TaskFinished(task_id, "ok", self.started_s, self.completed_s, data, run=run)
