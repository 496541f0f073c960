"""Turns journal entries of version 1 into rows.

A cluster that was killed leaves its latest records in the journal, and the next one to open the
file may be a later release. The records contain the wire messages of their time, so this module
describes those messages itself and must not import today's. The structs name only the fields
that rows need, because msgspec ignores further items of an array.
"""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec
from msgspec.msgpack import decode, encode

from parallelz.store.tags import packed

logger = logging.getLogger(__name__)

Values = dict[str, Any]  # by column

_NIL = msgspec.Raw(encode(None))


class _Array(msgspec.Struct, array_like=True):
    pass


class _Tagged(_Array, tag=lambda name: name.removeprefix("_")):
    pass


class _Dependency(_Array):
    task_ids: list[str]


class _Options(_Array):
    after: _Dependency | None = None
    follow: _Dependency | None = None
    engine_ids: list[int] | None = None
    retries: int = 0
    wait_timeout_s: float = 0.0
    label: str = ""
    max_runtime_s: float = 0.0
    retry_delay_s: float = 0.0
    priority: int = 0
    labels: list[str] = []
    resources: dict[str, float] = {}
    inputs: list[str] = []
    tags: dict[str, str | int | float] = {}


class _SubmitTask(_Tagged):
    task_id: str
    digest: bytes
    submitted_s: float
    data: bytes = b""
    frame_count: int = 0
    options: msgspec.Raw = _NIL


class _SubmitMap(_Tagged):
    first_number: int
    digest: bytes
    submitted_s: float
    items: list[bytes]
    options: msgspec.Raw = _NIL
    times_s: list[float] = []
    each_options: list[msgspec.Raw] = []


class _SubmitDirect(_Tagged):
    first_number: int
    engine_ids: list[int]
    digest: bytes
    submitted_s: float
    data: bytes = b""
    frame_count: int = 0
    options: msgspec.Raw = _NIL  # in the first release: the label, followed by the tags
    tags: dict[str, str | int | float] = {}


class _Error(_Array):
    ename: str
    evalue: str
    traceback: str = ""


class _Outputs(_Array):
    stdout: str = ""
    stderr: str = ""
    displays: bytes = b""
    execute_result: bytes = b""


class _TaskEnded(_Tagged):
    task_id: str
    status: str
    engine_id: int = -1
    started_s: float = 0.0
    completed_s: float = 0.0
    data: bytes = b""
    frame_count: int = 0
    error: _Error | None = None
    outputs: _Outputs | None = None
    retries: int = 0


class _BatchEnded(_Tagged):
    first_number: int
    engine_id: int
    started_s: list[float]
    completed_s: list[float]
    data: list[bytes]
    retries: int = 0
    numbers: list[int] = []


class _Peer(_Array):
    host: str = ""
    host_id: str = ""
    pid: int = 0


class _Engine(_Array):
    engine_id: int
    session_id: str
    peer: _Peer


class _SubmissionRecord(_Tagged):
    client: str
    message: _SubmitTask | _SubmitMap | _SubmitDirect
    name: str
    arrived_s: float
    frames: bytes = b""
    sizes: list[int] = []


class _EndRecord(_Tagged):
    message: _TaskEnded
    engine_uuid: str
    ended_s: float
    frames: bytes = b""
    size: int = 0


class _BatchEndRecord(_Tagged):
    client: str
    message: _BatchEnded
    engine_uuid: str
    ended_s: float


class _EngineRecord(_Tagged):
    engine: msgspec.Raw
    cause: str
    changed_s: float


class _FunctionRecord(_Tagged):
    digest: bytes
    name: str
    data: bytes
    frames: bytes = b""


class _AbsenceRecord(_Tagged):
    client: str


_Record = (
    _SubmissionRecord
    | _EndRecord
    | _BatchEndRecord
    | _EngineRecord
    | _FunctionRecord
    | _AbsenceRecord
)


def fold(db: sqlite3.Connection) -> None:
    """Replace all entries of version 1 with their rows, in one transaction."""
    entries = "FROM journal WHERE version = 1"
    if db.execute(f"SELECT 1 {entries}").fetchone() is None:
        return
    db.execute("BEGIN IMMEDIATE")
    with db:
        for run, data in db.execute(f"SELECT run, data {entries} ORDER BY number"):
            for record in _records_in(data):
                try:
                    _write(db, decode(record, type=_Record), run)
                except (ValueError, IndexError, OverflowError) as error:
                    logger.error("! lost an invalid record of an earlier release: %s", error)
        db.execute(f"DELETE {entries}")


def _records_in(entry: bytes) -> list[msgspec.Raw]:
    try:
        return decode(entry, type=list[msgspec.Raw])
    except ValueError:
        return [msgspec.Raw(entry)]  # will be reported as an invalid record


def _write(db: sqlite3.Connection, record: _Record, run: int) -> None:
    match record:
        case _SubmissionRecord():
            common: Values = {"client_uuid": record.client, "name": record.name, "run": run}
            common |= {"arrived": record.arrived_s, "digest": record.message.digest}
            for task in _submissions(record):
                _insert(db, "OR IGNORE INTO task_rows", {**common, **task, "status": "pending"})
        case _EndRecord():
            _end(db, record, run)
        case _BatchEndRecord():
            for ended in _each_end(record.client, record.message):
                _end(db, _EndRecord(ended, record.engine_uuid, record.ended_s), run)
        case _EngineRecord(info, cause, changed_s):
            engine = decode(info, type=_Engine)
            values: Values = {"engine_uuid": engine.session_id, "engine_id": engine.engine_id}
            values |= {"host": engine.peer.host, "pid": engine.peer.pid, "info": bytes(info)}
            values |= {"changed": changed_s, "cause": cause, "run": run}
            _insert(db, "OR REPLACE INTO engines", values)
        case _FunctionRecord():
            _insert(db, "OR IGNORE INTO functions", msgspec.structs.asdict(record))
        case _AbsenceRecord(client):
            _insert(db, "OR IGNORE INTO absent_clients", {"client_uuid": client})


def _submissions(record: _SubmissionRecord) -> Iterator[Values]:
    message, sizes = record.message, record.sizes
    task: Values = {"queue": "balanced", "submitted": message.submitted_s}
    if isinstance(message, _SubmitMap):
        task |= _marks(message.options)
        for index, data in enumerate(message.items):
            if message.each_options:
                task |= _marks(message.each_options[index])
            if len(message.times_s) == len(message.items):
                task["submitted"] = message.times_s[index]
            task["msg_id"] = f"{record.client}-{message.first_number + index}"
            yield task | _arguments(data, b"", sizes[index] if sizes else 0)
        return
    task |= _arguments(message.data, record.frames, sizes[0] if sizes else 0)
    if isinstance(message, _SubmitTask):
        yield task | _marks(message.options) | {"msg_id": message.task_id}
        return
    options = message.options
    if isinstance(label := decode(options), str):
        options = msgspec.Raw(encode(_Options(label=label, tags=message.tags)))
    task |= _marks(options) | {"queue": "direct"}
    for number, engine_id in enumerate(message.engine_ids, message.first_number):
        yield task | {"msg_id": f"{record.client}-{number}", "engine_id": engine_id}


def _marks(encoded: msgspec.Raw) -> Values:
    given = decode(encoded, type=_Options | None)
    options = given or _Options()
    return {
        "label": options.label,
        "tags": packed(options.tags),
        "after": None if options.after is None else encode(options.after.task_ids),
        "follow": None if options.follow is None else encode(options.follow.task_ids),
        "options": None if given is None else bytes(encoded),
    }


def _arguments(data: bytes, frames: bytes, size: int) -> Values:
    names = ("payload", "payload_frames", "payload_bytes")
    return dict(zip(names, _payload(data, frames, size), strict=True))


def _payload(data: bytes, frames: bytes, size: int) -> tuple[bytes | None, bytes | None, int]:
    """Return data, frames and size. The data is None if only its size was recorded."""
    is_omitted = size > 0 and not data and not frames
    return None if is_omitted else data, frames or None, size or len(data)


def _each_end(client: str, batch: _BatchEnded) -> Iterator[_TaskEnded]:
    for index, data in enumerate(batch.data):
        number = batch.numbers[index] if batch.numbers else batch.first_number + index
        times_s = (batch.started_s[index], batch.completed_s[index])
        task_id = f"{client}-{number}"
        yield _TaskEnded(task_id, "ok", batch.engine_id, *times_s, data, retries=batch.retries)


def _end(db: sqlite3.Connection, record: _EndRecord, run: int) -> None:
    ended, outputs = record.message, record.message.outputs or _Outputs()
    data, frames, size = _payload(ended.data, record.frames, record.size)
    end: Values = {
        "status": ended.status,
        "engine_id": ended.engine_id if ended.engine_id >= 0 else None,
        "engine_uuid": record.engine_uuid or None,
        "started": ended.started_s or None,
        "completed": ended.completed_s or record.ended_s,
        "received": record.ended_s,
        "retries": ended.retries,
        "data": data,
        "frames": frames,
        "data_bytes": size,
        "stdout": outputs.stdout,
        "stderr": outputs.stderr,
        "outputs": outputs.displays or None,
        "execute_result": outputs.execute_result or None,
        **(msgspec.structs.asdict(ended.error) if ended.error else {}),
    }
    task = {
        "msg_id": ended.task_id,
        "client_uuid": ended.task_id.rpartition("-")[0],
        "run": run,
    }
    changes = ", ".join(f"{name} = excluded.{name}" for name in end)
    first_end_counts = f"ON CONFLICT (msg_id) DO UPDATE SET {changes} WHERE status = 'pending'"
    _insert(db, "INTO task_rows", task | end, first_end_counts)


def _insert(
    db: sqlite3.Connection, where: str, values: Mapping[str, object], clause: str = ""
) -> None:
    names, places = ", ".join(values), ", ".join("?" * len(values))
    db.execute(f"INSERT {where} ({names}) VALUES ({places}) {clause}", list(values.values()))
