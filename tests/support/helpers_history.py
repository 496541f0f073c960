"""Makes histories of clusters that never ran, for what has to show long ones."""

from __future__ import annotations

from pathlib import Path

from parallelz import settings
from parallelz.ids import EngineId, SessionId, TaskId, digest_of
from parallelz.protocol.error_info import ErrorInfo
from parallelz.protocol.messages import EngineInfo, PeerInfo, SubmitTask, TaskEnded
from parallelz.store import record
from parallelz.store.interface import Run
from parallelz.store.record import Record
from parallelz.store.sqlite.store import SqliteStore

CLIENT = SessionId("0123456789abcdef")
BEGIN_S = 1_700_000_000.0
FUNCTIONS = ("simulate", "fit", "<script>alert(1)</script>")
DURATIONS_S = (3.0, 1.0, 0.2)
FAILED_EVERY = 500
BATCH = 10_000


def write_history(profile_dir: Path, *, task_count: int, engine_count: int) -> None:
    """Write the history of a run whose engines were always busy, and which has ended."""
    settings.make_profile_dir(profile_dir)
    store = SqliteStore(settings.database_file(profile_dir, ""))
    store.begin_run(Run("first", "cluster"), BEGIN_S)
    store.apply([_engine(number) for number in range(engine_count)])
    free_s = [BEGIN_S + 0.001 * number for number in range(engine_count)]
    records: list[Record] = []
    for number in range(task_count):
        engine_id, kind = number % engine_count, number % len(FUNCTIONS)
        started_s = free_s[engine_id]
        free_s[engine_id] += DURATIONS_S[kind]
        records += _task(number, FUNCTIONS[kind], engine_id, started_s, free_s[engine_id])
        if len(records) > BATCH:
            store.apply(records)
            records.clear()
    store.apply(records)
    store.end_run(max(free_s))
    store.close()


def _engine(number: int) -> Record:
    peer = PeerInfo(f"node{number // 20}", "kernel", 100 + number)
    info = EngineInfo(EngineId(number), SessionId(f"engine{number}"), peer)
    return record.EngineRecord(info, "", BEGIN_S)


def _task(
    number: int, function: str, engine_id: int, started_s: float, completed_s: float
) -> list[Record]:
    task_id = TaskId(f"{CLIENT}-{number}")
    submit = SubmitTask(task_id, digest_of([b"code"]), BEGIN_S, b"", 0, None)
    is_failed = number % FAILED_EVERY == FAILED_EVERY - 1
    ended = TaskEnded(
        task_id,
        "error" if is_failed else "ok",
        EngineId(engine_id),
        started_s=started_s,
        completed_s=completed_s,
        error=ErrorInfo("ValueError", f"no file {number}", "the traceback")
        if is_failed
        else None,
    )
    return [
        record.decode(record.submitted(CLIENT, submit, function, (), BEGIN_S)),
        record.decode(record.ended(ended, f"engine{engine_id}", (), completed_s)),
    ]
