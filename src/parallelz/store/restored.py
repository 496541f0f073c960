"""Questions of a restarted controller about earlier tasks, and their answers.

It asks for pending tasks page by page (`RestoreTasks`), because there may be a million, and
gets everything that is needed to run them.
"""

from __future__ import annotations

import msgspec

from parallelz.ids import Digest, EngineId, SessionId, TaskId, number_of, task_id_of
from parallelz.protocol.messages import EngineInfo, TaskOptions
from parallelz.protocol.slices import RangeCalls

PAGE_BYTES_MAX = 4 * 1024 * 1024


class RestoreTasks(msgspec.Struct, forbid_unknown_fields=True):
    """Which tasks of this run are pending, in order of submission?"""

    after: int = 0  # `Restored.next` of the previous page; 0: the first page
    bytes_max: int = PAGE_BYTES_MAX  # a page ends when its payloads exceed this size


class RestoredTask(msgspec.Struct, frozen=True):
    """A pending task, or a slice of them."""

    task_id: TaskId
    client: SessionId
    engine_id: EngineId | None  # None: a balanced task
    digest: Digest
    submitted_s: float
    options: TaskOptions | None
    data: bytes
    frames: list[bytes]
    is_whole: bool  # False: the payload was too large for the history
    items: list[bytes] | RangeCalls | None = None  # of a slice that begins with this task

    def singles(self) -> list[RestoredTask]:
        """Return each task of a slice, or this one."""
        if self.items is None:
            return [self]
        return [
            msgspec.structs.replace(
                self, task_id=task_id_of(self.client, number), data=data, items=None
            )
            for number, data in enumerate(self.items, number_of(self.task_id))
        ]


class RestoredFunction(msgspec.Struct, frozen=True):
    """The definition of a function."""

    digest: Digest
    name: str
    data: bytes
    frames: list[bytes]


class Restored(msgspec.Struct):
    """One page of pending tasks. Only the first page lists engines."""

    tasks: list[RestoredTask]
    functions: list[RestoredFunction]  # used by the tasks of this page
    next: int  # position of the next page; 0: none
    engines: list[EngineInfo] = []  # present engines of this run
    engine_count: int = 0  # engine ids below this were used in this run


class NameFunctions(msgspec.Struct, forbid_unknown_fields=True):
    """Which functions have these digests? The answer is a list of `RestoredFunction`."""

    digests: list[Digest]


class FindEnds(msgspec.Struct, forbid_unknown_fields=True):
    """How did these tasks end?"""

    task_ids: list[TaskId]
    bytes_max: int = PAGE_BYTES_MAX  # the answer ends when its results exceed this size


class Ends(msgspec.Struct):
    """The answer to `FindEnds`."""

    looked_up_count: int  # how many ids the answer covers; ask again for the rest
    pending: list[TaskId]  # recorded tasks among these that have not ended
    ended: list[dict[str, object]]  # records of those that have, with `rows.ENDED_KEYS`


REFUSAL = "refusal"
"""Key of a record that says why its pickles are withheld, and what to do."""
