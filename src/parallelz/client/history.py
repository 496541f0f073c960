"""Functions behind the methods of `Client` that query and delete past tasks."""

from __future__ import annotations

import datetime
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import cast

from parallelz.client.cache.results import CachedResult
from parallelz.client.engines import Targets, present_or_past
from parallelz.client.results.async_result import AsyncResult
from parallelz.client.results.detached import DetachedResult
from parallelz.client.results.outcomes import moment
from parallelz.client.results.recorded import (
    AsyncHubResult,
    look_up,
    reattached,
    recorded_tasks,
)
from parallelz.client.tasks import Jobs, ids_of, ids_to_end, is_one
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.queries import (
    Record,
    ask_recorder,
    find_records,
    known_statuses,
    statuses_of,
)
from parallelz.ids import TaskId, session_of
from parallelz.protocol.states import QUEUED, RUNNING, STATES, WAITING
from parallelz.safe_strings import plain
from parallelz.store.query import (
    COMPARISONS_COUNT_MAX,
    DEPTH_MAX,
    KEYS,
    Kind,
    QueryError,
    check_keys,
    parse,
    statuses_named,
)
from parallelz.store.rows import PENDING
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import UsageWarning

ALL = "all"
# No valid query has more. One that repeats a part on each level has billions.
DICTIONARIES_MAX = 2 * DEPTH_MAX * COMPARISONS_COUNT_MAX

ResultIds = Jobs | DetachedResult
"""Tasks whose results are wanted."""

# -- queries ------------------------------------------------------------------------------


def db_query(
    connection: Connection, query: Mapping[str, object], keys: str | Sequence[str] | None
) -> list[Record]:
    """Return the history's records of the tasks that match a query."""
    query = plain_query(query)
    wanted = [keys] if isinstance(keys, str) else keys
    if wanted is not None:
        wanted = list(wanted)
        check_keys(wanted)
    return [_with_moments(record) for record in find_records(connection, query, wanted)]


def plain_query(query: Mapping[str, object]) -> Mapping[str, object]:
    """Check a user's query of the task history, and return it in a form that can be sent.

    Warn if it asks for a status that no recorded task can have, which would silently match
    nothing.
    """
    plainer = cast("Mapping[str, object]", _plain(query, 0, itertools.count()))
    named = statuses_named(parse(plainer))
    unknown = [state for state in (WAITING, QUEUED, RUNNING) if state in named]
    if unknown and "pending" not in named:
        warn_user(
            f"no task in the history has the status {unknown[0]!r}, because it records all"
            " unfinished tasks as 'pending'. Ask for that, or use rc.queue_status() or"
            " rc.why()",
            UsageWarning,
        )
    known = {*STATES, *STATES.values()}
    for status in named - {*known, *unknown, None}:
        warn_user(
            f"no task has the status {status!r}. Ask for 'done', 'failed', 'aborted'"
            " (cancelled) or 'pending'",
            UsageWarning,
        )
    return plainer


def _plain(query: object, depth: int, dictionaries: Iterator[int]) -> object:
    """Convert a query of the history to types that msgpack can send to the controller.

    Datetimes become Unix times, and sets and arrays become lists. Values that msgpack does not
    support are not changed, and `parse` rejects them. `depth` and `dictionaries` count the
    nesting and the dicts so far, so that a huge query, or one that contains itself, raises
    QueryError.
    """
    if depth > 2 * DEPTH_MAX + 4:  # each level of a query is a dictionary and a list
        raise QueryError(f"a query is nested at most {DEPTH_MAX} deep; does it contain itself?")
    match query:
        case datetime.datetime():
            return query.timestamp()
        case Mapping():
            if next(dictionaries) > DICTIONARIES_MAX:
                raise QueryError(f"a query has at most {COMPARISONS_COUNT_MAX} comparisons")
            return {key: _plain(value, depth + 1, dictionaries) for key, value in query.items()}
        case Iterable() if not isinstance(query, str | bytes):
            return [_plain(value, depth + 1, dictionaries) for value in query]
        case None | bool() | bytes():
            return query
        case _:
            try:
                return plain(query)
            except TypeError:
                return query


def _with_moments(record: Record) -> Record:
    return {
        key: moment(value)
        # The recorder may add a key: `REFUSAL` or `MISSING` of `store.restored`.
        if KEYS.get(key) is Kind.TIME and isinstance(value, int | float)
        else value
        for key, value in record.items()
    }


# -- results ------------------------------------------------------------------------------


def get_result(connection: Connection, ids: ResultIds) -> AsyncResult:
    """Return an AsyncResult for tasks that were submitted earlier, by any client.

    None means this client's last task.
    """
    if isinstance(ids, CachedResult):
        return ids  # its ids leave out the values from the cache
    chosen = -1 if ids is None else ids
    task_ids = ids_of(connection, chosen)
    found = {t: place for t in task_ids if (place := connection.ledger.find(t)) is not None}
    missing = [task_id for task_id in dict.fromkeys(task_ids) if task_id not in found]
    tasks = recorded_tasks(connection, missing)
    found.update({task.task_id(0): (task, 0) for task in tasks})
    ordered = [found[task_id] for task_id in task_ids]
    if isinstance(chosen, DetachedResult):
        return reattached(connection, ordered, chosen)
    is_single = is_one(chosen, task_ids)
    # Tasks of this client whose results nobody holds have ended, so one query is enough.
    are_own = {*map(session_of, missing)} <= {connection.session_id}
    is_complete = not missing or (are_own and look_up(connection, tasks))
    kind = AsyncResult if is_complete else AsyncHubResult
    return kind(connection, ordered, "get_result", is_single=is_single)


def result_status(
    connection: Connection, jobs: Jobs, *, status_only: bool
) -> dict[str, object]:
    """Return the ids of the tasks in `jobs`, under the keys "pending" and "completed".

    Unless `status_only` is true, the dict also has each completed task's value or error under
    its id.
    """
    task_ids = ids_of(connection, jobs)
    known = statuses_of(connection, task_ids)
    completed = [task_id for task_id in task_ids if known[task_id] != "pending"]
    answer: dict[str, object] = {
        "pending": [task_id for task_id in task_ids if known[task_id] == "pending"],
        "completed": completed,
    }
    if not status_only:
        values = get_result(connection, completed).get(return_exceptions=True)
        answer.update(zip(completed, values, strict=True))
    return answer


# -- forgetting ---------------------------------------------------------------------------


def purge(connection: Connection, jobs: Jobs, targets: Targets) -> None:
    """Delete the results of finished tasks, from the cluster's history and from this client."""
    purge_recorded(connection, jobs, targets)
    if not _is_all(jobs) or not connection.ledger.awaited:
        purge_held(connection, jobs, targets)


def purge_held(connection: Connection, jobs: Jobs, targets: Targets = None) -> None:
    """Make this client forget the results of finished tasks; the history keeps them."""
    _check_purge(jobs, targets)
    ledger = connection.ledger
    chosen = None if jobs is None or _is_all(jobs) else set(ids_to_end(connection, jobs))
    engine_ids = (
        None if targets is None else {e for e, _ in present_or_past(connection, targets)}
    )
    if chosen is None:
        pending, submissions = ledger.outstanding(), ledger.live()
    else:
        found = [place for place in map(ledger.find, chosen) if place is not None]
        pending = {each.task_id(index) for each, index in found if each.answers[index] is None}
        submissions = list(dict.fromkeys(each for each, _ in found))
    if targets is None:
        _check_ended(pending)
    for submission in submissions:
        if not submission.pending_count and all(
            (chosen is None or task_id in chosen)
            and answer is not None
            and (engine_ids is None or answer.engine_id in engine_ids)
            for task_id, answer in zip(submission.task_ids(), submission.answers, strict=True)
        ):
            ledger.forget(submission)


def purge_recorded(connection: Connection, jobs: Jobs, targets: Targets = None) -> None:
    """Delete finished tasks from the cluster's history, but not from this client's memory.

    Raise RuntimeError if a named task is unfinished.
    """
    _check_purge(jobs, targets)
    what: dict[str, object] = {}
    if jobs is not None and not _is_all(jobs):
        what["task_ids"] = task_ids = ids_to_end(connection, jobs)
        statuses = known_statuses(connection, task_ids)
        _check_ended([task_id for task_id in statuses if statuses[task_id] == PENDING])
    if targets is not None:
        what["engine_uuids"] = [uuid for _, uuid in present_or_past(connection, targets)]
    ask_recorder(connection, "purge", what)


def _check_purge(jobs: Jobs, targets: Targets) -> None:
    if jobs is None and targets is None:
        raise ValueError(
            "say which tasks to purge, with jobs or targets; jobs='all' means all finished ones"
        )


def _check_ended(pending: Iterable[TaskId]) -> None:
    if pending:
        first, *others = sorted(pending)
        some = f"{first} and {len(others)} more" if others else first
        raise RuntimeError(f"Can't purge outstanding tasks: {some}")


def _is_all(jobs: Jobs) -> bool:
    return isinstance(jobs, str) and jobs == ALL
