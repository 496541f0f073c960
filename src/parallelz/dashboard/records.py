"""The recorded tasks of a cluster, of the present run and of earlier ones.

They come from the SQLite file if no cluster is running, or if its recorder is on this host and
shares the file; then the recorder need not do anything. Otherwise the controller is asked.
"""

from __future__ import annotations

import contextlib
import re
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from itertools import islice
from typing import cast

import msgspec

from parallelz import settings
from parallelz.client.performance.failed_items import HAS_FAILURES, failures_in
from parallelz.client.performance.past_run import KEYS as PAST_KEYS
from parallelz.client.performance.past_run import PastEngine, PastRun, run_of
from parallelz.client.performance.remote_history import RemoteEndedTasks, RemoteHistory
from parallelz.client.state import Story, story, why
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.queries import Record, ask_recorder, ask_state, known_records
from parallelz.dashboard.failures import KEYS, Failure, group, members
from parallelz.dashboard.live_state import LiveState, WatchedCluster
from parallelz.dashboard.map_indices import MapPosition, cell_of, places_in_maps
from parallelz.dashboard.stream import COLUMNS, TASKS_KEPT_MAX, TaskStream
from parallelz.errors import ParallelzError, RemoteError
from parallelz.ids import Digest, TaskId
from parallelz.launch import cluster_file
from parallelz.protocol.answers import StoryLine
from parallelz.protocol.first_errors import FAILED_ITEM, failed_items_in
from parallelz.protocol.messages import TaskOptions
from parallelz.protocol.states import FAILED, WAITING, step_text
from parallelz.serialize.preview import Pickled, describe_call, describe_items, describe_value
from parallelz.store.interface import RecordedRun, StoreError
from parallelz.store.query import LARGE_KEYS, USUAL_KEYS
from parallelz.store.restored import frames_in
from parallelz.store.rows import PENDING
from parallelz.store.sqlite.reader import EndedTasks, SqliteReader
from parallelz.system.output.terminal_lines import as_shown

FOUND_COUNT = 200
ENDED = "ended"  # the last state in the story of a task
SUBMITTED = "submitted"
FAILURES_COUNT_MAX = 20_000
ASKED_COUNT_MAX = 20_000  # tasks in one query to a recorder, which does nothing else then
LISTED_BYTES_MAX = 64 * 1024  # of the arguments of a task in a list
ITEMS_SHOWN_MAX = 100  # failed ones, on the page of their chunk
FOUND_KEYS = (
    *("msg_id", "name", "label", "status", "submitted", "started", "completed", "engine_id"),
    *("host", "error", "retries", "traceback"),
)
SEARCHED_KEYS = ("name", "label", "error", "msg_id", "host")
ONE_KEYS = (
    *(set(USUAL_KEYS) - {"outputs"}),
    *("digest", "options", "payload", "payload_frames", "data", "frames"),
)


class Records:
    """Looks up tasks in a cluster's history for the dashboard: searches, failures, details.

    Most methods raise `ParallelzError` if the history cannot be read.
    """

    def __init__(self, cluster: WatchedCluster, watch: LiveState) -> None:
        self._cluster = cluster
        self._watch = watch
        self._lock = threading.Lock()
        self._streams: dict[tuple[object, ...], TaskStream] = {}  # by run and source
        self._recorded_life = ""  # see `LiveState.life`

    # -- where they are --------------------------------------------------------------------

    def _history(self) -> SqliteReader | RemoteHistory:
        directory = self._cluster.directory
        if directory is not None:
            which = directory, self._cluster.cluster_id
            facts = cluster_file.read_if_running(settings.cluster_file(*which))
            path = settings.database_file(*which)
            if path.exists() and (facts is None or facts.shares_history_file):
                return SqliteReader(path)
        return RemoteHistory(self._connection())

    def _connection(self) -> Connection:
        connection = self._watch.connection()
        if connection is None:
            raise StoreError("there is no history on this host, and no cluster is running")
        return connection

    def _find(
        self,
        query: Mapping[str, object],
        keys: Sequence[str],
        limit: int,
        run: int | None = None,
    ) -> list[Record]:
        """Return the latest tasks that match a query, at most `limit`.

        `run` selects one life of the cluster by its number; 0 is the latest, and None means
        all.
        """
        history = self._history()
        of_run = None if run is None else self._run(run).number
        return history.query(query, keys, order=["-submitted"], limit=limit, run=of_run)

    # -- runs ------------------------------------------------------------------------------

    def runs(self) -> list[RecordedRun]:
        """Return each recorded life of the cluster, from start to stop, the latest first."""
        if (life := self._watch.life()) not in ("", self._recorded_life):
            self._catch_up()  # the file may still lack a run that has just begun
            self._recorded_life = life
        return self._history().runs()

    def _run(self, number: int) -> RecordedRun:
        """Return the run with this number; 0 means the latest."""
        for run in self.runs():
            if number in (0, run.number):
                return run
        raise StoreError(
            f"the history has no run {number}" if number else "the history is empty"
        )

    def stream(self, number: int) -> TaskStream:
        """Return a reader of the tasks that end in one life of the cluster.

        The reader is kept between requests so that a page can ask for new tasks only. `number`
        selects that life; 0 means the latest.
        """
        history = self._history()
        run = self._run(number)
        # A stream must stop opening the file when a cluster on another host starts writing it,
        # and must not outlive its connection.
        source = None if isinstance(history, SqliteReader) else self._connection()
        key = run.number, run.started_s, source
        with self._lock:
            if key not in self._streams:
                ended = (
                    EndedTasks(history, run, COLUMNS, TASKS_KEPT_MAX)
                    if isinstance(history, SqliteReader)
                    else RemoteEndedTasks(history, run, COLUMNS, ASKED_COUNT_MAX)
                )
                while len(self._streams) > 1:  # each takes some megabytes
                    del self._streams[next(iter(self._streams))]
                self._streams[key] = TaskStream(
                    run.number,
                    ended.read,
                    partial(history.engine_changes, run.number),
                    lambda: ended.has_skipped,
                )
            return self._streams[key]

    def hasten(self) -> None:
        """Have the latest tasks written to the history now, so the dashboard can show them.

        The recorder, the process that writes the history, otherwise holds them back for some
        seconds, which saves time when there are many. So do nothing while the cluster is busy.
        """
        if self._watch.is_calm():
            self._catch_up()

    def _catch_up(self) -> None:
        # Without a history, or while that fails, there is nothing to wait for.
        with contextlib.suppress(ParallelzError):
            ask_recorder(self._connection(), "status", {"task_ids": []})

    # -- finding ---------------------------------------------------------------------------

    def search(self, text: str, status: str, run: int | None, count: int) -> list[Record]:
        """Return the latest recorded tasks that match a text and a status, for the search page.

        Parameters
        ----------
        text
            Part of a name, label, error, id or host, in upper or lower case. "": any.
        status
            A status or a state of tasks, ``all`` or ``ended``.
        run
            Only tasks of this run; 0: the latest. None: of all runs.
        count
            Return at most this many.
        """
        query: dict[str, object] = {}
        if text := text.strip():
            pattern = re.escape(text)
            in_chunk = {"$exists": True, "$regex": f"(?i){FAILED_ITEM}[^\\n]*{pattern}"}
            query["$or"] = [
                *({key: {"$regex": f"(?i){pattern}"}} for key in SEARCHED_KEYS),
                {"traceback": in_chunk},
            ]
        if status == FAILED:
            query["$and"] = [HAS_FAILURES]
        elif status != "all":
            query["status"] = {"$ne": PENDING} if status == ENDED else status
        self.hasten()
        found = self._find(query, FOUND_KEYS, count, run)
        states = self._states([each["msg_id"] for each in found if each["status"] == PENDING])
        return [_listed(each, states.get(each["msg_id"]), text) for each in found]

    def _states(self, task_ids: list[TaskId]) -> dict[TaskId, str]:
        """Return which tasks are running, queued or waiting; the history cannot tell."""
        if not task_ids or (connection := self._watch.connection()) is None:
            return {}
        states = ask_state(connection, list[str], "states", task_ids)
        return dict(zip(task_ids, states, strict=True))

    def failures(self, run: int) -> list[Failure]:
        """Return the failed tasks grouped by cause, the most frequent first.

        `run` selects one life of the cluster by its number; 0 means the latest.
        """
        return group(self._failed(run))

    def failed(self, run: int, key: str, count: int) -> dict[str, object]:
        """Return the size of one group of failures, and its first `count` tasks.

        `key` names the group, and `run` selects one life of the cluster; 0 means the latest.
        """
        records = members(self._failed(run), key)
        listed = records[:count]
        places = places_in_maps(listed, self._history().query)
        arguments = self._arguments(listed)
        tasks = []
        for record in listed:
            task_id, offset = record["msg_id"], record["offset"]
            place = _place_of_item(places.get(task_id), offset)
            more = {
                "cell": cell_of(record, place),
                "arguments": arguments.get((task_id, offset)),
            }
            shown = {k: v for k, v in record.items() if k not in (*LARGE_KEYS, "traceback")}
            tasks.append({**shown, **more, "place": place})
        return {"count": len(records), "tasks": tasks}

    def _failed(self, run: int) -> list[Record]:
        """Return the latest failures of tasks, and of items in chunks, the latest first."""
        self.hasten()
        found = self._find(HAS_FAILURES, KEYS, FAILURES_COUNT_MAX, run)
        parts = ([*islice(failures_in(each), FAILURES_COUNT_MAX)] for each in found)
        return [*islice((each for part in parts for each in part[::-1]), FAILURES_COUNT_MAX)]

    def _arguments(self, failures: Sequence[Record]) -> dict[tuple[object, int | None], str]:
        """Return the small arguments of failures as a line each, by task id and offset."""
        offsets: dict[object, list[int | None]] = {}
        for each in failures:
            offsets.setdefault(each["msg_id"], []).append(each["offset"])
        query = {"msg_id": {"$in": [*offsets]}, "payload_bytes": {"$lte": LISTED_BYTES_MAX}}
        keys = ("digest", "payload", "payload_frames")
        function = cache(self._function)
        lines: dict[tuple[object, int | None], str] = {}
        found: list[Record] = self._history().query(query, keys) if offsets else []
        for record in found:
            data, frames = record["payload"] or b"", frames_in(record["payload_frames"])
            if data or frames:
                wanted = offsets[task_id := record["msg_id"]]
                texts = describe_items(
                    data, frames, wanted, partial(function, record["digest"])
                )
                lines |= {(task_id, k): text for k, text in zip(wanted, texts, strict=True)}
        return lines

    def _function(self, digest: Digest | None) -> Pickled | None:
        """Return a task's pickled function, which names the classes of its arguments."""
        found = self._history().functions([digest]) if digest else []
        return (found[0].data, found[0].frames) if found else None

    def past_run(
        self, run: int, from_s: float | None, to_s: float | None, function: str
    ) -> PastRun:
        """Return the latest tasks of one life of the cluster (`run`), for a trace or a report.

        Parameters
        ----------
        from_s, to_s
            Only tasks that ran between these times. None: at any time.
        function
            Only calls of this function. "": of any.
        """
        query: dict[str, object] = {"name": function} if function else {}
        if from_s is not None:
            query["completed"] = {"$gte": from_s}
        if to_s is not None:
            query["started"] = {"$lte": to_s}
        changes = self._history().engine_changes(self._run(run).number)
        found = self._find(query, PAST_KEYS, TASKS_KEPT_MAX + 1, run)
        latest = run_of(found[:TASKS_KEPT_MAX], changes)
        return latest._replace(is_truncated=len(found) > TASKS_KEPT_MAX)

    def as_visible(self, run: PastRun, number: int, from_s: float, to_s: float) -> PastRun:
        """Give the tasks between two times the span and the engines that the page shows."""
        stream = self.stream(number)
        stream.update()
        known = {engine.uuid: engine for engine in run.engines}
        engines = dict(run.engines)
        for change, presence in stream.presences().items():
            idle = PastEngine(change.engine_uuid, change.engine_id, "")
            if presence.within_s(from_s, to_s):
                engines[known.get(change.engine_uuid, idle)] = presence
        return run._replace(start_s=from_s, end_s=to_s, engines=engines)

    # -- one task --------------------------------------------------------------------------

    def task(self, task_id: str) -> dict[str, object] | None:
        """Return the data for the page about one task, or None if the task is unknown.

        Besides its record from the history, this has ``story``, the steps that it went through,
        ``why``, the controller's explanation of its state, and ``place``, its position in its
        map.
        """
        connection = self._watch.connection()
        record = self._record(connection, TaskId(task_id))
        steps: list[StoryLine] = []
        cause = ""
        if connection is not None:
            (told,) = cast("list[Story]", story(connection, [task_id]))
            steps = [step.line for step in told]
            cause = cast("str", why(connection, task_id))
        if record is not None and steps and _begins_late(steps[0]) and record["submitted"]:
            ago_s = max(time.time() - record["submitted"], steps[0].ago_s)
            steps.insert(0, StoryLine(ago_s, "", SUBMITTED, "", None))
        lines = [{**msgspec.to_builtins(step), "text": step_text(step)} for step in steps]
        more = {"story": lines, "why": cause}
        if record is not None:
            place = places_in_maps([record], self._history().query).get(task_id)
            shown = _legible(record, partial(self._function, record["digest"]))
            shown |= _failed_items(record, place)
            return {**shown, **more, "place": place, "cell": cell_of(record, place)}
        if not steps:
            return None
        # The cluster keeps no history.
        status = ENDED if steps[-1].finish == ENDED else PENDING
        return {"msg_id": task_id, "status": status, **more}

    def _record(self, connection: Connection | None, task_id: TaskId) -> Record | None:
        if connection is not None:
            try:  # the recorder also knows what is not in the tables yet
                return known_records(connection, [task_id], ONE_KEYS).get(task_id)
            except RemoteError as error:
                if error.ename != "NoStore":
                    raise
                return None
        return next(iter(self._find({"msg_id": task_id}, ONE_KEYS, 1)), None)


def _begins_late(first: StoryLine) -> bool:
    """Return whether a story omits a wait, because the controller records only its end."""
    return first.start == WAITING and first.cause != SUBMITTED


def _listed(record: Record, state: str | None, text: str) -> Record:
    """Return a task for the search page. Of a chunk's errors, prefer one with `text`."""
    shown = {**record, "state": state, "traceback": None}
    if record["status"] == "ok" and (errors := failed_items_in(record["traceback"] or "")):
        lines = [f"{each.ename}: {each.evalue}" for each in errors]
        line = next((each for each in lines if text.lower() in each.lower()), lines[0])
        shown |= {"error": line, "failed_count": len(errors)}
    return shown


def _place_of_item(chunk: MapPosition | None, offset: int | None) -> MapPosition | None:
    if chunk is None or offset is None:
        return chunk
    return MapPosition(chunk.item + offset, 1) if chunk.chunksize else None


def _failed_items(record: Record, place: MapPosition | None) -> dict[str, object]:
    """Return the errors among the results of a chunk, for the page about it."""
    if record["status"] != "ok" or not (errors := failed_items_in(record["traceback"] or "")):
        return {}
    listed = [
        (_place_of_item(place, each.item), f"{each.ename}: {each.evalue}")
        for each in errors[:ITEMS_SHOWN_MAX]
    ]
    return {"failed_count": len(errors), "failed": listed, "traceback": errors[0].traceback}


def _legible(record: Record, function: Callable[[], Pickled | None]) -> dict[str, object]:
    """Return a task's record for display, with its arguments and result described as text.

    The pickles are not loaded for that, because loading one could run code.
    """
    shown = {key: value for key, value in record.items() if key not in LARGE_KEYS}
    options = record["options"]
    inputs = msgspec.msgpack.decode(options, type=TaskOptions).inputs if options else []
    shown["inputs"] = inputs
    data, frames = record["payload"] or b"", frames_in(record["payload_frames"])
    if data or frames:
        shown["arguments"] = describe_call(data, frames, inputs, function)
    data, frames = record["data"] or b"", frames_in(record["frames"])
    if record["status"] == "ok" and (data or frames):
        shown["result"] = describe_value(data, frames)
    for kind in ("stdout", "stderr"):
        if isinstance(text := shown.get(kind), str):
            shown[kind] = as_shown(text)
    shown.pop("execute_result", None)
    return shown
