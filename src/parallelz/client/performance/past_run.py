"""What ran when, as the history knows it: the facts behind `trace` and `report`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from parallelz.client.history import ALL, plain_query
from parallelz.client.performance.presence import Presence, presence_of
from parallelz.client.performance.remote_history import RemoteHistory
from parallelz.client.results.recorded import options_from
from parallelz.client.tasks import Jobs, ids_of
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.history_queries import Record, find_records, records_of
from parallelz.ids import TaskId
from parallelz.protocol.answers import DataLog, content_of
from parallelz.protocol.failure_groups import cause_in, group_failures
from parallelz.protocol.messages import AskState
from parallelz.protocol.states import is_failure, state_of
from parallelz.store.recorded_run import EngineChange

Chosen = Jobs | Mapping[str, object]

KEYS = (
    "msg_id",
    "name",
    "label",
    "tags",
    "status",
    "submitted",
    "arrived",
    "started",
    "completed",
    "received",
    "engine_id",
    "engine_uuid",
    "host",
    "retries",
    "ename",
    "evalue",
    "payload_bytes",
    "data_bytes",
    "options",
)


class PastEngine(NamedTuple):
    """An engine that ran tasks."""

    uuid: str
    number: int
    host: str


class PastTask(NamedTuple):
    """A task that ran. All times are Unix times by the clock of the controller."""

    id: TaskId
    function: str
    label: str
    status: str
    engine: PastEngine
    submitted_s: float
    arrived_s: float  # at the controller
    started_s: float
    completed_s: float
    received_s: float  # its result, at the controller
    retries_count: int
    error: str
    argument_bytes: int
    result_bytes: int
    needs: Sequence[TaskId]  # the tasks that it waited for

    @property
    def ran_s(self) -> float:
        """How long it ran."""
        return self.completed_s - self.started_s


class PastRun(NamedTuple):
    """Tasks in the order of their starts, and what they have in common."""

    tasks: list[PastTask]
    counts: Counter[str]  # by state, including tasks that never started
    failures: list[list[Record]]  # by cause, the largest group first; also unstarted ones
    engines: dict[PastEngine, Presence]  # by host and number
    start_s: float  # when the first task was submitted; 0 if none has run
    end_s: float  # when the last result arrived
    is_truncated: bool = False  # earlier tasks were left out, because there were too many
    data: DataLog | None = None  # only a running controller has it


def read_run(connection: Connection, chosen: Chosen) -> PastRun:
    """Return what the history knows about tasks.

    Parameters
    ----------
    chosen
        None: the tasks of this client. ``"all"``: those of all clients and runs. A query as for
        `Client.db_query`. Or particular tasks.

    Raises
    ------
    KeyError
        If a task is not known.
    """
    if chosen is None:
        chosen = {"client_uuid": connection.session_id}
    if isinstance(chosen, str) and chosen == ALL:
        chosen = {}
    if isinstance(chosen, Mapping):
        records = find_records(connection, plain_query(chosen), KEYS)
    else:
        records = [*records_of(connection, ids_of(connection, chosen), KEYS).values()]
    run = run_of(records, RemoteHistory(connection).engine_changes())
    if all(engine.host == connection.info.host for engine in run.engines):
        return run
    answer = connection.answer_to(lambda number: AskState(number, "data"))
    return run._replace(data=msgspec.msgpack.decode(content_of(*answer), type=DataLog))


def run_of(records: Iterable[Record], changes: Iterable[EngineChange] = ()) -> PastRun:
    """Return a run from records with `KEYS`, and from when its engines joined or left."""
    tasks: list[PastTask] = []
    failed: list[Record] = []
    counts: Counter[str] = Counter()
    for record in records:
        status = str(record["status"])
        counts[state_of(status)] += 1
        if is_failure(status):
            failed.append(record)
        if record["started"] and record["completed"]:
            tasks.append(_task(record))
    tasks = sorted(_by_one_clock(tasks), key=lambda task: task.started_s)
    first_s = {task.engine: task.started_s for task in reversed(tasks)}
    changed = {change.engine_uuid: change for change in changes}
    return PastRun(
        tasks,
        counts,
        list(group_failures(failed, cause_in).values()),
        {
            engine: presence_of(changed.get(engine.uuid), first_s[engine])
            for engine in sorted(first_s, key=lambda each: (each.host, each.number))
        },
        min((task.submitted_s for task in tasks), default=0.0),
        max((task.received_s for task in tasks), default=0.0),
    )


def _task(record: dict[str, Any]) -> PastTask:
    options = options_from(record)
    needs: list[TaskId] = []
    if options is not None:
        waits = (options.after, options.follow)
        needs = [task_id for wait in waits if wait is not None for task_id in wait.task_ids]
        needs += options.inputs
    started_s, completed_s = record["started"], record["completed"]
    submitted_s = record["submitted"] or started_s  # unknown if only the end was recorded
    return PastTask(
        TaskId(record["msg_id"]),
        record["name"] or "?",
        record["label"] or "",
        record["status"],
        PastEngine(
            record["engine_uuid"] or "", record["engine_id"] or 0, record["host"] or "?"
        ),
        submitted_s,
        record["arrived"] or submitted_s,
        started_s,
        completed_s,
        record["received"] or completed_s,
        record["retries"] or 0,
        f"{record['ename']}: {record['evalue']}" if record["ename"] else "",
        record["payload_bytes"] or 0,
        record["data_bytes"] or 0,
        needs,
    )


def _by_one_clock(tasks: Sequence[PastTask]) -> list[PastTask]:
    """Correct clocks of hosts that differ from that of the controller.

    A task cannot start before it has arrived at the controller, and its result cannot arrive
    there before it has ended.
    """
    early_s: dict[str, float] = {}
    late_s: dict[str, float] = {}
    for task in tasks:
        host = task.engine.host
        early_s[host] = max(early_s.get(host, 0.0), task.arrived_s - task.started_s)
        late_s[host] = max(late_s.get(host, 0.0), task.completed_s - task.received_s)
    corrected = []
    for task in tasks:
        shift_s = early_s[task.engine.host] or -late_s[task.engine.host]
        corrected.append(
            task._replace(
                submitted_s=min(task.submitted_s, task.arrived_s),
                started_s=task.started_s + shift_s,
                completed_s=task.completed_s + shift_s,
            )
            if shift_s or task.submitted_s > task.arrived_s
            else task
        )
    return corrected


def as_json(value: object) -> str:
    """Return JSON on one line."""
    return msgspec.json.encode(value).decode()
