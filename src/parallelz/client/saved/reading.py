"""Reads maps that were submitted with ``save_as=``, with a cluster or without one."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Sequence
from itertools import batched, chain
from typing import Any

from parallelz.client.results.map_results import AsyncMapResult
from parallelz.client.results.outcomes import Failed, outcome_of
from parallelz.client.results.recorded import STORE_ERROR, AsyncHubResult, RecordedTask, look_up
from parallelz.client.results.task_group import TaskRef
from parallelz.client.saved.hosts import own_home, visiting
from parallelz.client.saved.saved_map import SavedMap
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.pending.ledger import Ledger
from parallelz.client.wire.pending.submission import Answer
from parallelz.client.wire.queries import IDS_COUNT_MAX, known_statuses
from parallelz.display.item_notes import note_on, numbers_text
from parallelz.errors import (
    CompositeError,
    RemoteError,
    SerializationError,
    TaskLost,
    is_parallelz_error,
)
from parallelz.ids import SessionId, TaskId
from parallelz.protocol.answers import QueueStatus
from parallelz.protocol.messages import AskQueues
from parallelz.store import saved_maps
from parallelz.store.saved_requests import Delete, Open
from parallelz.system.memory.gc_pause import collection_paused

__tracebackhide__ = is_parallelz_error

ARRIVAL_S = 10.0  # for this long, a task that the history lacks may still be on its way there


class SavedTask(RecordedTask):
    """The client's record of the latest task that was submitted for a saved map's item.

    An item gets another task each time it is resubmitted. The outcome is loaded from the map's
    files, so it is available even if another program or cluster ran the task.
    """

    item: int = 0

    def read(self, saved: SavedMap) -> bool:
        """Load the task's result or error from the saved map; return whether it was there."""
        found = saved.results.find(self.item, self.recorded_id)
        if found is not None:
            ended, frames = found
            self.take(0, Answer.of(ended, frames, ended.completed_s, ""))
        return found is not None

    def fetch(self) -> None:
        """Download the data of this task's saved result now, before it is unpickled.

        A broken connection then raises its error here. During the unpickling, it would be
        mistaken for a failure of the item. Damaged data is ignored here, and fails the item
        later.
        """
        if (answer := self.answers[0]) is not None and answer.buffers:
            with contextlib.suppress(SerializationError):  # damage does count
                answer.buffers[0]

    def give_up(self, saved: SavedMap) -> None:
        """Mark the task as lost, because the saved map has no result for its item."""
        self.lose(
            "its result is not saved. Unless it is still running in another cluster,"
            f" rc.resubmit({saved.about.name!r}) computes it"
        )


def tasks_of(saved: SavedMap) -> list[SavedTask]:
    """Return an object for the latest task of each item of a saved map, in order.

    Their results are not loaded yet; `SavedTask.read` does that.
    """
    about, latest = saved.about, saved.latest_tasks()
    tasks = []
    with collection_paused():
        for item in range(about.count):
            task_id, submitted_s = latest.get(item, (TaskId("unsent-0"), about.submitted_s))
            task = SavedTask(SessionId(""), 0, submitted_s, None, about.options, about.function)
            task.recorded_id, task.item = task_id, item
            task.mark_failures_seen()  # the client that submitted it logs them
            tasks.append(task)
    return tasks


def statuses_of(connection: Connection, tasks: Sequence[SavedTask]) -> dict[TaskId, str]:
    """Ask the controller for the status of a saved map's tasks, such as "pending", by id.

    Unknown tasks are left out. If the cluster keeps no history, return all tasks in its queues
    as pending.
    """
    try:
        return known_statuses(connection, [task.recorded_id for task in tasks])
    except RemoteError as error:
        if error.ename == STORE_ERROR:
            raise
        engine_ids = [*connection.ledger.engines]
        status = connection.answer_to(
            lambda n: AskQueues(n, engine_ids, verbose=True), QueueStatus
        )
        placed = (each.queue + each.tasks for each in status.engines.values())
        return dict.fromkeys(chain(status.unassigned, *placed), "pending")


class SavedMapResult(AsyncMapResult):
    """The result of a map with ``save_as``, in the client that has submitted it.

    It works like any `AsyncMapResult`, and also knows the name under which the results are
    saved on disk. You can pass it to `Client.resubmit` to compute the items that have failed.
    """

    def __init__(
        self,
        connection: Connection,
        saved: SavedMap,
        places: list[TaskRef],
        *,
        fail_fast: bool = False,
    ) -> None:
        about = saved.about
        super().__init__(
            connection,
            places,
            about.function,
            ordered=about.ordered,
            return_exceptions=about.return_exceptions,
            fail_fast=fail_fast,
        )
        self._saved = saved

    @property
    def saved_as(self) -> str:
        """The name that the map was given as ``save_as``.

        Pass it to `parallelz.load` or `Client.get_result` to get the results in another
        program.
        """
        return self._saved.about.name


class SavedHubResult(AsyncHubResult, SavedMapResult):
    """The result of a saved map that was looked up by name, or submitted again.

    Its items are read from the map's files, unless this client runs them now.
    """

    def __init__(self, connection: Connection, saved: SavedMap, places: list[TaskRef]) -> None:
        SavedMapResult.__init__(self, connection, saved, places)
        self._unread = self._read([task for task, _ in places if isinstance(task, SavedTask)])
        self._looks_for_tasks = bool(self._unread)

    def _value(self, index: int) -> object:
        if isinstance(task := self._places[index][0], SavedTask):
            task.fetch()
        return super()._value(index)

    def _poll(self, *, everything: bool) -> None:
        self._unread = [task for task in self._unread if task.pending_count]
        for some in batched(self._unread, IDS_COUNT_MAX):
            # The history first, because the files have all that has ended there.
            try:
                statuses = statuses_of(self._connection, some)
            except RemoteError:  # the history fails, but results are saved all the same
                if self._read(some):
                    raise
                continue
            missing = self._read(some)
            self._end_unsaved(missing, statuses)
            if not everything and any(task.pending_count for task in missing):
                return

    def _read(self, tasks: Sequence[SavedTask]) -> list[SavedTask]:
        """Give a saved map's tasks the results and errors that its files have by now.

        Return the tasks for which nothing is saved yet.
        """
        self._saved.results.refresh()
        return [task for task in tasks if not task.read(self._saved)]

    def _end_unsaved(self, tasks: Sequence[SavedTask], statuses: dict[TaskId, str]) -> None:
        """End the tasks whose results will never be saved, as after a stop or on a full disk.

        Take their results from the history if it has them. A task that the history does not
        know either counts as lost after a short time.
        """
        ended = [t for t in tasks if statuses.get(t.recorded_id, "pending") != "pending"]
        look_up(self._connection, ended)
        for task in tasks:
            if task.recorded_id not in statuses and time.time() > task.submitted_s + ARRIVAL_S:
                task.give_up(self._saved)


def load(
    name: str,
    *,
    return_exceptions: bool = False,
    host: str | None = None,
    python: str | os.PathLike[str] | None = None,
    setup: str | None = None,
) -> list[Any]:
    """Return the results of a map that was submitted with ``save_as``. It needs no cluster.

    >>> lv = rc.load_balanced_view()
    >>> lv.map_sync(abs, [-1, -2, -3], save_as="sizes")
    [1, 2, 3]
    >>> parallelz.load("sizes")  # also in another program, after the cluster has stopped
    [1, 2, 3]

    Here ``rc`` is a `Client`. Only the maps of a balanced view take ``save_as``; to keep the
    results of `parallelz.map`, give it ``cache=True``.

    This function does not wait for unfinished items. To wait for them, connect to the cluster
    and call ``rc.get_result(name).get()``.

    Guide: docs/saved_maps_and_history.md#maps-saved-by-name

    Parameters
    ----------
    name
        The name that the map was given as ``save_as``.
    return_exceptions
        If True, the list has an exception in place of each result that has failed or is
        missing. The exception for a missing result is a `TaskLost`.
    host
        If the cluster ran on another computer, name it as you would for ssh: ``"me@login"``.
    python, setup
        These say how to start Python on `host`; see `Cluster`. By default, they are the values
        with which you last started a cluster there.

    Returns
    -------
    list
        The list has the result of each item, in the order of the map's input.

    Raises
    ------
    KeyError
        If no map has this name.
    CompositeError
        If items have failed or are missing. The message has their numbers.
    """
    with visiting(host, python, setup) as ask:
        if (saved := SavedMap.find(ask, name)) is None:
            raise saved_maps.unknown(name, host)
        return _values_of(saved, return_exceptions=return_exceptions)


def _values_of(saved: SavedMap, *, return_exceptions: bool) -> list[Any]:
    name, ledger, tasks = saved.about.name, Ledger(SessionId("")), tasks_of(saved)
    saved.results.refresh()
    are_saved = [task.read(saved) for task in tasks]  # first, so that they share pages
    values: list[Any] = []
    lacking: dict[str, list[int]] = {}
    waiting = f". If it is still queued or running, rc.get_result({name!r}).get() waits for it"
    for task, is_saved in zip(tasks, are_saved, strict=True):
        task.fetch()
        if is_saved:
            value = outcome_of(ledger, task, 0)
        else:  # only its cluster knows whether it is lost
            value = Failed(TaskLost(f"item {task.item} has no saved result yet{waiting}"))
        kind = "missing" if not is_saved else "failed" if task.has_failed else "unreadable here"
        task.answer = None  # frees the pickle
        if isinstance(value, Failed):
            lacking.setdefault(kind, []).append(task.item)
            value = value.error
            value.add_note(note_on(range(task.item, task.item + 1)))
        values.append(value)
    allowed = {"failed"} if saved.about.return_exceptions else set()
    if return_exceptions or lacking.keys() <= allowed:
        return values
    kinds = [
        f"{len(items)} {kind} (items {numbers_text(range(i, i + 1) for i in items)})"
        for kind, items in lacking.items()
    ]
    raise CompositeError(
        f"{name!r} is incomplete: of {len(values)}, {' and '.join(kinds)}. Use"
        f" return_exceptions=True for the rest, or rc.resubmit({name!r}) to complete it"
        + (waiting if "missing" in lacking else ""),
        [values[item] for item in sorted(chain(*lacking.values()))],
    )


def delete_saved(
    name: str,
    *,
    host: str | None = None,
    python: str | os.PathLike[str] | None = None,
    setup: str | None = None,
) -> None:
    """Delete a map that was submitted with ``save_as``, so that its name is free again.

    >>> lv = rc.load_balanced_view()
    >>> lv.map_sync(abs, [-1, -2], save_as="trial")
    [1, 2]
    >>> parallelz.delete_saved("trial")

    Unfinished tasks of the map keep running, but their results are not saved.

    Guide: docs/saved_maps_and_history.md#maps-saved-by-name

    Parameters
    ----------
    name
        The name that the map was given as ``save_as``.
    host, python, setup
        These say how to reach a map on another computer; see `load`.

    Raises
    ------
    KeyError
        If no map has this name.
    """
    which, map_id = (own_home(), saved_maps.digest_of_name(name)), ""
    with visiting(host, python, setup) as ask:
        with contextlib.suppress(OSError):  # a damaged map can be deleted, too
            if (found := ask(Open(*which))) is None:
                raise saved_maps.unknown(name, host)
            map_id = found[1].id
        ask(Delete(*which, map_id))  # by its id, because a broken login repeats the request
