"""The end of a task, as the client keeps it."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from parallelz.ids import EngineId
from parallelz.protocol.envelope import Buffer
from parallelz.protocol.messages import ErrorInfo, Status, TaskEnded
from parallelz.protocol.outputs import Outputs
from parallelz.protocol.slices import Items, Times, payload_of

FREED = memoryview(b"")
"""The only buffer of a result that nobody holds any more; see `Hold`."""


class Answer(msgspec.Struct, frozen=True, gc=False):
    """The end of one task. Its result stays pickled until a thread needs it.

    Attributes
    ----------
    engine_id
        -1: the task never ran.
    started_s, completed_s, received_s
        Unix times: of the engine's clock, and of the clock here.
    retries
        Number of runs before the last one.
    engine_uuid
        The session of the engine. None: look it up by its id.
    """

    status: Status
    engine_id: EngineId
    started_s: float
    completed_s: float
    data: bytes
    received_s: float
    retries: int = 0
    buffers: Sequence[Buffer] = ()
    error: ErrorInfo | None = None
    outputs: Outputs | None = None
    engine_uuid: str | None = None

    @classmethod
    def of(
        cls,
        ended: TaskEnded,
        buffers: Sequence[Buffer],
        received_s: float,
        engine_uuid: str | None = None,
    ) -> Answer:
        """Return the answer in a message."""
        return cls(
            ended.status,
            ended.engine_id,
            ended.started_s,
            ended.completed_s,
            ended.data,
            received_s,
            ended.retries,
            buffers,
            ended.error,
            ended.outputs,
            engine_uuid,
        )


class SliceAnswer(msgspec.Struct, frozen=True, gc=False):
    """The ends of consecutive tasks of a map that succeeded without output.

    Attributes
    ----------
    first, end
        The indices of these tasks in their submission.
    items
        Their results: a list if they are large, so that each can be freed.
    """

    first: int
    end: int
    engine_id: EngineId
    received_s: float
    retries: int
    head: bytes  # as in `BatchFinished`
    started_s: list[float] | Times
    completed_s: list[float] | Times
    items: Items

    def answer(self, index: int) -> Answer:
        """Return the end of one of the tasks, given its index in the submission."""
        place = index - self.first
        data, buffers = payload_of(self.items[place], self.head)
        times_s = (self.started_s[place], self.completed_s[place])
        return Answer(
            "ok", self.engine_id, *times_s, data, self.received_s, self.retries, buffers
        )


class Answers(Sequence[Answer | None]):
    """The answers of several tasks. Those in slices become objects only when they are read."""

    __slots__ = ("_kept",)

    def __init__(self, kept: list[Answer | SliceAnswer | None]) -> None:
        self._kept = kept

    def __len__(self) -> int:
        return len(self._kept)

    def __getitem__(self, index: int) -> Answer | None:  # type: ignore[override]
        found = self._kept[index]
        if isinstance(found, SliceAnswer):
            return found.answer(index % len(self._kept))
        return found
