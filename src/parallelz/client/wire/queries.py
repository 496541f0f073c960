"""Questions about tasks of all clients: to the recorder, and to the controller.

A question to the recorder follows the submissions of its client, and the controller forwards it
after all earlier records. So clients always read their own writes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import batched
from typing import Any, cast

import msgspec

from parallelz.client.wire.connection import Connection, Request
from parallelz.ids import TaskId
from parallelz.protocol.answers import Overview
from parallelz.protocol.messages import AskHistory, AskState, Question

IDS_COUNT_MAX = 5_000  # ids per query
SLOW = "the history is slow to answer: it first writes all earlier tasks"
NO_STORE = "NoStore"  # the error if the cluster has no history

Record = dict[str, Any]


def ask_recorder(
    connection: Connection,
    question: Question,
    what: object,
    kind: Any = Any,  # noqa: ANN401 - a type
) -> Any:  # noqa: ANN401
    """Query the history; return the answer, decoded as the type `kind`.

    `question` names the request to `store.recorder`, and `what` has its arguments.

    Raises
    ------
    RemoteError
        If the database fails, or the cluster has no history.
    """
    data = msgspec.msgpack.encode(what)
    return connection.answer_to(lambda number: AskHistory(number, question, data), kind, SLOW)


def find_records(
    connection: Connection, query: Mapping[str, object], keys: Sequence[str] | None
) -> list[Record]:
    """Search the cluster's task history, and return a dict for each task that matches.

    For the arguments, see `Client.db_query`.
    """
    what = {"query": query, "keys": keys}
    return cast("list[Record]", ask_recorder(connection, "query", what))


def known_records(
    connection: Connection, task_ids: Sequence[TaskId], keys: Sequence[str]
) -> dict[TaskId, Record]:
    """Fetch the history's records of these tasks, and return them by task id.

    Tasks that the history does not have, perhaps because they were purged, are left out.
    """
    found: dict[TaskId, Record] = {}
    for some in batched(task_ids, IDS_COUNT_MAX):
        records = find_records(connection, {"msg_id": {"$in": list(some)}}, keys)
        found |= {record["msg_id"]: record for record in records}
    return found


def records_of(
    connection: Connection, task_ids: Iterable[TaskId], keys: Sequence[str]
) -> dict[TaskId, Record]:
    """Fetch the history's record of each of these tasks, and return them by task id.

    Raises
    ------
    KeyError
        If a task is not known.
    """
    wanted = list(dict.fromkeys(task_ids))
    return _all_known(wanted, known_records(connection, wanted, keys))


def known_statuses(connection: Connection, task_ids: Sequence[TaskId]) -> dict[TaskId, str]:
    """Ask the cluster's history how these tasks have ended; return each status by task id.

    A status is a word such as "ok", "error" or "pending". Unknown tasks are left out.
    """
    found: dict[TaskId, str] = {}
    for some in batched(task_ids, IDS_COUNT_MAX):
        found |= ask_recorder(connection, "status", {"task_ids": some})
    return found


def statuses_of(connection: Connection, task_ids: Sequence[TaskId]) -> dict[TaskId, str]:
    """Ask the cluster's history how these tasks have ended; return each status by task id.

    Raises
    ------
    KeyError
        If a task is not known.
    """
    return _all_known(task_ids, known_statuses(connection, task_ids))


def _all_known[T](task_ids: Iterable[TaskId], found: dict[TaskId, T]) -> dict[TaskId, T]:
    for task_id in task_ids:
        if task_id not in found:
            raise KeyError(f"No such message: {task_id}")
    return found


# -- the controller --------------------------------------------------------------------


def ask_state[T](connection: Connection, kind: type[T], *question: Any, **more: Any) -> T:  # noqa: ANN401
    """Ask the controller about its state, and return the answer as the type `kind`.

    `question` is a topic such as "overview", with any further fields of `AskState`.
    """
    answer: T = connection.answer_to(lambda number: AskState(number, *question, **more), kind)
    return answer


class OverviewPoller:
    """Asks how busy a cluster is, without ever waiting for long.

    There is only one open request at a time, so that a controller that was unreachable does not
    have to answer many old ones.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._asked: Request | None = None

    def poll(self, timeout_s: float) -> Overview | None:
        """Ask the controller for an `Overview` of its engines and tasks, and return it.

        Return None if it has not arrived within `timeout_s`. The next call then waits for the
        same request.

        Raises
        ------
        ClusterError
            If the cluster was stopped, so that no answer will ever arrive.
        """
        asked = self._asked or self._connection.ask(lambda number: AskState(number, "overview"))
        self._asked = asked
        if not self._connection.wait(asked.is_answered, timeout_s):
            return None
        self._asked = None
        return cast("Overview", asked.take(Overview))
