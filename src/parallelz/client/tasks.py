"""Functions behind the methods of `Client` that select, await and cancel tasks."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from concurrent.futures import Future
from concurrent.futures import wait as wait_for_futures
from typing import Any, Protocol, SupportsIndex

from parallelz.client.engines import Targets, resolve_to_list
from parallelz.client.results.async_result import AsyncResult
from parallelz.client.results.cancelling import cancel_spans
from parallelz.client.results.deadlines import deadline_of, limit_of, time_left
from parallelz.client.results.task_ends import all_of
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.queries import statuses_of
from parallelz.ids import TaskId, parse_task_id, spans_of, task_id_of
from parallelz.options.values import integer_of
from parallelz.protocol.messages import AbortTasks

NEW_TASKS_S = 1.0
"""How long another client's submission may take after its id is known here."""

# -- which tasks --------------------------------------------------------------------------


class HasTasks(Protocol):
    """The type of objects that list task ids in `msg_ids`, such as results and futures."""

    @property
    def msg_ids(self) -> Sequence[str]:
        """The ids of the tasks behind this result or future."""


Named = str | HasTasks
Jobs = SupportsIndex | Named | Iterable["SupportsIndex | Named"] | None
Awaited = Jobs | Future[Any] | Iterable["SupportsIndex | Named | Future[Any]"]


def named_tasks(value: object) -> list[TaskId] | None:
    """Return the task ids that a string or an object with `msg_ids` stands for.

    Return None for anything else.
    """
    if isinstance(value, str):
        return [TaskId(value)]
    ids = getattr(value, "msg_ids", None)
    return None if ids is None else list(ids)


def ids_of(
    connection: Connection, jobs: Awaited, futures: list[Future[Any]] | None = None
) -> list[TaskId]:
    """Convert any way in which a user may name tasks to a flat list of task ids.

    Parameters
    ----------
    jobs
        An id, an index of `Client.history`, an AsyncResult, a future of an executor, or a
        collection of these. None means all unfinished tasks of this client.
    futures
        Unfinished futures that are not tasks are appended to this list, so that the caller can
        wait for them separately. If it is None, such futures raise TypeError.
    """
    if jobs is None:
        return sorted(connection.ledger.outstanding())
    named = named_tasks(jobs)
    if named is not None:
        return named
    if futures is not None and isinstance(jobs, Future):
        futures += [] if jobs.done() else [jobs]
        return []
    index = integer_of(jobs)
    if index is not None:
        numbers = range(connection.history_start, connection.submitted_count)
        if not -len(numbers) <= index < len(numbers):
            raise IndexError(
                f"there is no task {index}, because this client's `history` has"
                f" {len(numbers) or 'none'}. Cached results and tasks of other clients are not"
                " in it; pass an AsyncResult or an id instead"
            )
        return [task_id_of(connection.session_id, numbers[index])]
    if isinstance(jobs, Iterable):
        return [task_id for job in jobs for task_id in ids_of(connection, job, futures)]
    raise TypeError(
        f"{jobs!r} is not a task; give its id, its index in `history`, its AsyncResult, its"
        " future of an executor, or a collection of them"
    )


def ids_to_end(connection: Connection, jobs: Jobs) -> list[TaskId]:
    """Return the ids of tasks to abort, cancel or purge, and check only their form.

    Unknown tasks are no error, because they may have ended long ago, or still be on their way
    to the controller.

    Raises
    ------
    KeyError
        If no task can have such an id.
    """
    task_ids = ids_of(connection, jobs)
    for task_id in task_ids:
        if parse_task_id(task_id) is None:
            raise KeyError(f"No such message: {task_id}")
    return task_ids


def removed_count(history: list[TaskId], kept: Iterable[str]) -> int:
    """Return how many of the oldest task ids the assignment ``history = kept`` removes.

    A client or view stores only where its history starts, so users can only trim its beginning,
    as with ``rc.history = []``. Raise ValueError if `kept` is not the end of `history`.
    """
    newest = list(kept)
    count = len(history) - len(newest)
    if history[count:] != newest:
        raise ValueError(
            "history can only lose its oldest ids: assign [], or its end, such as history[-10:]"
        )
    return count


def is_one(jobs: object, task_ids: Sequence[TaskId]) -> bool:
    """Return whether the user's argument `jobs` names a single task and not a collection.

    A list counts as a collection even if it has only one task.
    """
    if named_tasks(jobs) is not None:
        return len(task_ids) == 1
    return integer_of(jobs) is not None


# -- giving up ----------------------------------------------------------------------------


def abort(connection: Connection, jobs: Jobs, targets: Targets = None) -> None:
    """Ask the controller to drop tasks that have not started, and wait for its answer.

    `jobs` selects the tasks, and `targets` the engines; None sets no restriction.
    """
    spans = None if jobs is None else [*spans_of(ids_to_end(connection, jobs))]
    engine_ids = None if targets is None else resolve_to_list(connection, targets)
    if spans is None or spans:
        end = connection.submitted_count
        connection.answer_to(lambda number: AbortTasks(number, spans, engine_ids, end))


def cancel(connection: Connection, jobs: Jobs, grace_s: float) -> None:
    """Ask the controller to stop the tasks in `jobs`, even if they are already running.

    `grace_s` is how long an interrupted task may take to end before it is stopped by force.
    """
    if spans := [*spans_of(ids_to_end(connection, jobs))]:
        cancel_spans(connection, spans, grace_s)


# -- waiting ------------------------------------------------------------------------------


def wait(connection: Connection, jobs: Awaited, timeout: float | None) -> bool:
    """Block until the tasks in `jobs` have ended; return False if `timeout` expires first.

    `jobs` may also name tasks of other clients, and futures. None means all unfinished tasks of
    this client. A failed task counts as ended, and raises nothing here.
    """
    until_s = deadline_of(limit_of(timeout))
    numbers: list[int] = []
    others: list[TaskId] = []
    futures: list[Future[Any]] = []
    if jobs is None:
        numbers = list(connection.ledger.awaited)
    else:
        for task_id in ids_of(connection, jobs, futures):
            session_id, number = parse_task_id(task_id) or ("", 0)
            if session_id != connection.session_id:
                others.append(task_id)
            elif number < connection.submitted_count:
                numbers.append(number)
            else:
                raise KeyError(f"No such message: {task_id}")
    if others and not _wait_for_others(connection, others, until_s):
        return False
    have_ended = all_of(lambda number: number not in connection.ledger.awaited, numbers[::-1])
    if not connection.wait(have_ended, time_left(until_s)):
        return False
    return not futures or not wait_for_futures(futures, time_left(until_s)).not_done


def _wait_for_others(
    connection: Connection, task_ids: list[TaskId], until_s: float | None
) -> bool:
    """Wait for tasks of other clients; return whether they ended by the deadline `until_s`.

    Their results are not sent to this client, so this polls the cluster's history. Raise
    KeyError if a task is still unknown there after a short time.
    """
    from parallelz.client.results.recorded import PAUSE_FACTOR, POLL_PERIOD_S

    known_by_s = time.monotonic() + NEW_TASKS_S
    while task_ids:
        begin_s = time.monotonic()
        try:
            statuses = statuses_of(connection, task_ids)
            task_ids = [task_id for task_id in task_ids if statuses[task_id] == "pending"]
        except KeyError:
            if begin_s > known_by_s:
                raise
        if not task_ids or (left_s := time_left(until_s)) == 0:
            break
        pause_s = max(POLL_PERIOD_S, PAUSE_FACTOR * (time.monotonic() - begin_s))
        connection.wait(lambda: False, pause_s if left_s is None else min(pause_s, left_s))
    return not task_ids


def wait_with_bar(
    connection: Connection, jobs: Awaited, interval_s: float, timeout: float | None
) -> None:
    """Wait until tasks have ended or the time is up, and show a progress bar meanwhile."""
    until_s = deadline_of(limit_of(timeout))
    ledger = connection.ledger
    if jobs is None:
        places = [
            (task, number - task.first_number)
            for task in ledger.awaited.submissions()
            for number in task.pending_numbers()
        ]
    else:
        futures: list[Future[Any]] = []
        named = ids_of(connection, jobs, futures)
        jobs = [*named, *futures]  # it may have been an iterator
        places = [*filter(None, map(ledger.find, named))]
    tasks = AsyncResult(connection, places, "tasks", is_single=False)
    if places:
        tasks.wait_interactive(interval_s, timeout)
    if tasks.ready():
        wait(connection, jobs, time_left(until_s))
