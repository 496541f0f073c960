"""What other processes rebuild from the history: pending tasks, and the ends of tasks.

A restarted controller asks for pending tasks page by page (`RestoreTasks`), because there may
be a million, and gets everything that is needed to run them.

Processes that did not get the original answer to a task use `ended_from`: other clients,
returning clients, and such a controller. Its answer is equal to the original, except that a
result that was too large for the database is missing.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import cast

import msgspec

from parallelz.ids import NOWHERE, Digest, EngineId, SessionId, TaskId, number_of, task_id_of
from parallelz.options.values import size_text
from parallelz.protocol.messages import EngineInfo, ErrorInfo, Status, TaskEnded, TaskOptions
from parallelz.protocol.outputs import Outputs
from parallelz.protocol.slices import RangeCalls
from parallelz.settings import PAYLOAD_BYTES_MAX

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


def ended_from(record: Mapping[str, object]) -> tuple[TaskEnded, list[bytes]]:
    """Return the end of a task and the frames of that message.

    Parameters
    ----------
    record
        The record of an ended task, with `rows.ENDED_KEYS`.

    Returns
    -------
    tuple
        If the result was too large for the database or has been removed from it, the status is
        ``error`` with a LookupError that says so. If the database withholds the result, it is a
        PermissionError that says why. A missing exception is replaced by its text.
    """
    status = cast("Status", record["status"])
    error = None
    if record["ename"] is not None:
        text = cast("str", record["traceback"] or "")
        error = ErrorInfo(str(record["ename"]), str(record["evalue"]), text)
    data = cast("bytes", record["data"] or b"")
    frames = cast("bytes", record["frames"] or b"")
    buffers: list[bytes] = msgspec.msgpack.decode(frames) if frames else []
    if status == "ok" and not data and not buffers:
        status = "error"
        error = ErrorInfo("LookupError", _why_missing(record))
        if REFUSAL in record:
            text = f"the result of {record['msg_id']} was not opened: {record[REFUSAL]}"
            error = ErrorInfo("PermissionError", text)
    engine_id = cast("int | None", record["engine_id"])
    ended = TaskEnded(
        TaskId(str(record["msg_id"])),
        status,
        NOWHERE if engine_id is None else EngineId(engine_id),
        cast("float", record["started"] or 0.0),
        cast("float", record["completed"] or 0.0),
        data,
        len(buffers),
        error,
        _outputs_from(record),
        cast("int", record["retries"] or 0),
    )
    return ended, buffers


def _why_missing(record: Mapping[str, object]) -> str:
    size = cast("int", record["data_bytes"] or 0)
    if size > PAYLOAD_BYTES_MAX:
        return (
            f"the result of {record['msg_id']} is too large for the history"
            f" ({size_text(size)}), which keeps such results only if no client was there to"
            " receive them, and while it has room"
        )
    return (
        f"the result of {record['msg_id']} was removed from the history, because newer ones"
        " needed the room; to keep more, start the cluster with a larger history_max_bytes"
    )


def _outputs_from(record: Mapping[str, object]) -> Outputs | None:
    outputs = Outputs(
        cast("str", record["stdout"] or ""),
        cast("str", record["stderr"] or ""),
        cast("bytes", record["outputs"] or b""),
        cast("bytes", record["execute_result"] or b""),
        peak_memory=cast("int | None", record["peak_memory"]),
    )
    return None if outputs == Outputs() else outputs
