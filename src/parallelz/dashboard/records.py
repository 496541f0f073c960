"""The recorded tasks of a cluster, of the present run and of earlier ones.

They come from the SQLite file if no cluster is running, or if its recorder is on this host and
shares the file; then the recorder need not do anything. Otherwise the controller is asked.
"""

from __future__ import annotations

import contextlib
import re
import threading
import time
import unicodedata
from collections.abc import Mapping, Sequence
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
from parallelz.dashboard.arguments import ArgumentLines
from parallelz.dashboard.failures import KEYS, Failure, group, members
from parallelz.dashboard.live_state import LiveState, WatchedCluster
from parallelz.dashboard.map_indices import cell_of, place_of_item, places_in_maps
from parallelz.dashboard.stream import COLUMNS, TASKS_KEPT_MAX, TaskStream
from parallelz.dashboard.task_details import details_of
from parallelz.errors import ParallelzError, RemoteError
from parallelz.ids import Digest, TaskId
from parallelz.launch import cluster_file
from parallelz.protocol.answers import StoryLine
from parallelz.protocol.first_errors import FAILED_ITEM, failed_items_in
from parallelz.protocol.states import FAILED, WAITING, step_text
from parallelz.serialize.preview import Pickled
from parallelz.store.interface import RecordedRun, StoreError
from parallelz.store.query import LARGE_KEYS, USUAL_KEYS
from parallelz.store.rows import PENDING
from parallelz.store.sqlite.reader import EndedTasks, SqliteReader

FOUND_COUNT = 200
ENDED = "ended"  # the last state in the story of a task
SUBMITTED = "submitted"
FAILURES_COUNT_MAX = 20_000
ASKED_COUNT_MAX = 20_000  # tasks in one query to a recorder, which does nothing else then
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
        self._arguments = ArgumentLines(self._function)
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
        pattern = _pattern_of(text)
        if text.strip():
            in_chunk = {"$exists": True, "$regex": f"{FAILED_ITEM}[^\\n]*{pattern}"}
            query["$or"] = [
                *({key: {"$regex": pattern}} for key in SEARCHED_KEYS),
                {"traceback": in_chunk},
            ]
        if status == FAILED:
            query["$and"] = [HAS_FAILURES]
        elif status != "all":
            query["status"] = {"$ne": PENDING} if status == ENDED else status
        self.hasten()
        found = self._find(query, FOUND_KEYS, count, run)
        states = self._states([each["msg_id"] for each in found if each["status"] == PENDING])
        return [_listed(each, states.get(each["msg_id"]), pattern) for each in found]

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
        lines = self._arguments.of(listed, self._history().query)
        tasks = []
        for record, line in zip(listed, lines, strict=True):
            place = place_of_item(places.get(record["msg_id"]), record["offset"])
            more = {"cell": cell_of(record, place), "arguments": line}
            shown = {k: v for k, v in record.items() if k not in (*LARGE_KEYS, "traceback")}
            tasks.append({**shown, **more, "place": place})
        return {"count": len(records), "tasks": tasks}

    def _failed(self, run: int) -> list[Record]:
        """Return the latest failures of tasks, and of items in chunks, the latest first."""
        self.hasten()
        found = self._find(HAS_FAILURES, KEYS, FAILURES_COUNT_MAX, run)
        parts = ([*islice(failures_in(each), FAILURES_COUNT_MAX)] for each in found)
        return [*islice((each for part in parts for each in part[::-1]), FAILURES_COUNT_MAX)]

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

    def task(self, task_id: str, offset: int | None = None) -> dict[str, object] | None:
        """Return the data for the page about one task, or None if the task is unknown.

        Besides its record from the history, this has ``story``, the steps that it went through,
        ``why``, the controller's explanation of its state, and ``place``, its position in its
        map. `offset` chooses one of the failed items of a chunk.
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
        if record is None or record["status"] == PENDING:
            more["state"] = self._states([TaskId(task_id)]).get(TaskId(task_id), "")
        if record is not None:
            place = places_in_maps([record], self._history().query).get(task_id)
            function = cache(partial(self._function, record["digest"]))
            return details_of(record, place, offset, function) | more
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


def _pattern_of(text: str) -> str:
    """Return a pattern for a text as a page shows it: with any white space, and any accents.

    A page joins spaces and lines, and an accented letter may be one character or several.
    """

    def of_letter(letter: str) -> str:
        parts = unicodedata.normalize("NFD", letter)
        return re.escape(letter) if parts == letter else f"(?:{letter}|{re.escape(parts)})"

    words = unicodedata.normalize("NFC", text).split()
    return "(?i:" + r"\s+".join("".join(map(of_letter, word)) for word in words) + ")"


def _listed(record: Record, state: str | None, pattern: str) -> Record:
    """Return a task for the search page. Of a chunk's errors, prefer one that matches."""
    shown = {**record, "state": state, "traceback": None}
    if record["status"] == "ok" and (errors := failed_items_in(record["traceback"] or "")):
        lines = {each.item: f"{each.ename}: {each.evalue}" for each in errors}
        offset = next((k for k in lines if re.search(pattern, lines[k])), errors[0].item)
        shown |= {"error": lines[offset], "offset": offset, "failed_count": len(errors)}
    return shown
