"""The store of a simulation, and a log of all that any recorder ever wrote."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import Any

from parallelz.ids import SessionId, TaskId, number_of, task_id_of
from parallelz.protocol.buffers import Buffer, view_of
from parallelz.protocol.messages import (
    BatchEnded,
    SubmitMap,
    SubmitMessage,
    SubmitTask,
    TaskEnded,
)
from parallelz.protocol.slices import with_frames
from parallelz.store.interface import Run, StoreError
from parallelz.store.record import (
    BatchEndRecord,
    EndRecord,
    EngineRecord,
    Record,
    SubmissionRecord,
)
from simulation.dict_store import DictStore

PAGE_BYTES_MAX = 1000  # so that what had not ended is more than one page


class RecordLog:
    """All that any recorder of a simulation has ever stored.

    Parameters
    ----------
    on_loss
        Called when the loss of an engine is stored.

    Attributes
    ----------
    joined_s
        When each engine joined, as the first record of that says (Unix time).
    """

    def __init__(self, on_loss: Callable[[], None]) -> None:
        self._on_loss = on_loss
        self.joined_s: dict[SessionId, float] = {}
        self.submitted: dict[TaskId, None] = {}
        self.ends: dict[TaskId, list[EndRecord]] = {}

    def add(self, records: Sequence[Record]) -> None:
        """Note what was stored."""
        for record in records:
            if isinstance(record, EndRecord):
                self.ends.setdefault(record.message.task_id, []).append(record)
            elif isinstance(record, BatchEndRecord):
                for ended in each_end_of(record.message, record.client):
                    single = EndRecord(ended, record.engine_uuid, record.ended_s)
                    self.ends.setdefault(ended.task_id, []).append(single)
            elif isinstance(record, SubmissionRecord):
                self.submitted.update(dict.fromkeys(_ids_of(record.client, record.message)))
            elif isinstance(record, EngineRecord) and record.cause:
                self._on_loss()
            elif isinstance(record, EngineRecord):
                self.joined_s.setdefault(record.engine.session_id, record.changed_s)


def _ids_of(client: SessionId, message: SubmitMessage) -> list[TaskId]:
    if isinstance(message, SubmitTask):
        return [message.task_id]
    items = message.items if isinstance(message, SubmitMap) else message.engine_ids
    return [task_id_of(client, message.first_number + index) for index in range(len(items))]


class WitnessStore(DictStore):
    """A store that notes what it was told in a log that outlives it.

    Attributes
    ----------
    is_full
        Whether there is no room on its disk.
    has_refused
        Whether something could not be written for that reason.
    locked_until_s
        Until then, the server commits the last transaction of a recorder that was killed.
    late_engines
        Those whose rows a recorder has changed after its controller's death, and so perhaps
        after the next controller has read them.
    """

    def __init__(self, log: RecordLog) -> None:
        super().__init__()
        self.is_full = self.has_refused = False
        self.locked_until_s = 0.0
        self.late_engines: set[SessionId] = set()
        self._log = log

    def present_engines(self) -> set[SessionId]:
        """Return the engines that the next controller would expect."""
        return {engine.session_id for engine in self.engines()[0]}

    def begin_run(self, run: Run, now_s: float) -> int:
        """See `Store.begin_run`."""
        self._check_room()
        return super().begin_run(run, now_s)

    def _check_room(self) -> None:
        if self.is_full:
            self.has_refused = True
            raise StoreError("no space left on the disk")

    def apply(self, records: Sequence[Record]) -> None:
        """Keep these, and note them."""
        self._check_room()
        super().apply(records)
        self._log.add(records)

    def close(self) -> None:
        """Keep everything for the next recorder, as a file would."""

    def pending(self, after: int, bytes_max: int) -> tuple[list[dict[str, object]], int]:
        """See `Store.pending`. As in SQLite, tasks of a map come as slices."""
        tasks, after = super().pending(after, min(bytes_max, PAGE_BYTES_MAX * (1 + after % 16)))
        runs = ([task for _, task in run] for _, run in groupby(enumerate(tasks), _slice_key))
        return [_slice_of(run) if run[1:] else run[0] for run in runs], after


def _slice_key(placed: tuple[int, dict[str, Any]]) -> object:
    """Return a key that is equal for consecutive tasks that differ only in their arguments."""
    place, task = placed
    if task["queue"] == "direct" or task["payload"] is None or task["payload_frames"]:
        return place
    shared = {k: v for k, v in task.items() if k not in ("msg_id", "payload", "payload_bytes")}
    return number_of(task["msg_id"]) - place, shared


def _slice_of(tasks: list[dict[str, object]]) -> dict[str, object]:
    return tasks[0] | {"payload": b"", "items": [task["payload"] for task in tasks]}


def each_end_of(
    message: BatchEnded, client: SessionId, frames: Sequence[Buffer] = ()
) -> Iterator[TaskEnded]:
    """Yield the end of each task of a batch, as a message of its own would say it."""
    results = [
        message.head + item if isinstance(item, bytes) else bytes(view_of(item))
        for item in with_frames(message.data, frames)
    ]
    each = zip(
        message.each_number, message.started_s, message.completed_s, results, strict=True
    )
    for number, started_s, completed_s, data in each:
        task_id, engine_id = task_id_of(client, number), message.engine_id
        status, retries = message.status, message.retries
        yield TaskEnded(
            task_id, status, engine_id, started_s, completed_s, data, retries=retries
        )
