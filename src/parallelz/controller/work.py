"""The functions, arguments and inputs that the controller keeps for live tasks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from parallelz.controller.links.sessions import Definition
from parallelz.ids import Digest, TaskId
from parallelz.protocol.buffers import Buffer, size_of
from parallelz.protocol.messages import TaskOptions
from parallelz.protocol.slices import Items
from parallelz.scheduler.progress import Tally
from parallelz.store.record import keeps


class Work(msgspec.Struct, gc=False):
    """The function, arguments and options of tasks that were submitted together.

    The controller keeps this payload until they have ended, so that it can send them to an
    engine, and again for a retry.
    """

    digest: Digest
    definition: Definition
    items: Items  # the arguments of each task; in a list, b"" if it has ended
    count: int  # of live tasks
    buffers: Sequence[Buffer] = ()  # if there is only one task
    inputs: Sequence[TaskId] = ()
    trace: tuple[str, float] | None = None  # the span of the caller, and when it submitted
    is_large: bool = False  # the history lacks a part; `SpilledArguments` has to know its end
    files: tuple[int, ...] = ()  # where `SpilledArguments` has stored that part
    tally: Tally | None = None  # where its tasks are counted
    options: TaskOptions | None = None
    is_shared: bool = False  # tasks for other engines have the same `buffers`


class KeptResult(NamedTuple):
    """The result of a task, kept for tasks that need it as an input.

    `data` is the pickled value, and `buffers` are its large parts.
    """

    data: bytes
    buffers: Sequence[Buffer]

    @property
    def is_large(self) -> bool:
        """Whether the result is so large that the history normally keeps only its size."""
        return not keeps(len(self.data) + sum(map(size_of, self.buffers)))
