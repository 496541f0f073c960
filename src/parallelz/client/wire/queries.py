"""Questions about tasks of all clients: to the recorder, and to the controller.

A question to the recorder follows the submissions of its client, and the controller forwards it
after all earlier records. So clients always read their own writes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar, cast

import msgspec

from parallelz.client.wire.connection import Connection
from parallelz.ids import TaskId
from parallelz.protocol.answers import Overview, content_of
from parallelz.protocol.messages import AskHistory, AskState, Question

IDS_COUNT_MAX = 5_000  # ids per query
NO_STORE = "NoStore"  # the error if the cluster has no history

Record = dict[str, object]
T = TypeVar("T")


def ask_recorder(connection: Connection, question: Question, what: object) -> object:
    """Ask the recorder; return the decoded answer.

    Parameters
    ----------
    question, what
        See `store.recorder`.

    Raises
    ------
    RemoteError
        If the database fails, or the cluster has no history.
    """
    answer = _answer_to(connection, question, what)
    return msgspec.msgpack.decode(answer) if answer else None


def ask_recorder_for(
    connection: Connection, kind: type[T], question: Question, what: object
) -> T:
    """Ask the recorder; return the answer as a struct of this type."""
    return msgspec.msgpack.decode(_answer_to(connection, question, what), type=kind)


def _answer_to(connection: Connection, question: Question, what: object) -> bytes:
    data = msgspec.msgpack.encode(what)
    reply, buffers = connection.answer_to(lambda number: AskHistory(number, question, data))
    return bytes(content_of(reply, buffers))


def find_records(
    connection: Connection, query: Mapping[str, object], keys: Sequence[str] | None
) -> list[Record]:
    """Return the records of matching tasks; see `Client.db_query`."""
    what = {"query": query, "keys": keys}
    return cast("list[Record]", ask_recorder(connection, "query", what))


def known_records(
    connection: Connection, task_ids: Sequence[TaskId], keys: Sequence[str]
) -> dict[TaskId, Record]:
    """Return records of tasks by id, without unknown tasks."""
    found: dict[TaskId, Record] = {}
    for some in chunks(task_ids, IDS_COUNT_MAX):
        query = {"msg_id": {"$in": list(some)}}
        for record in find_records(connection, query, keys):
            found[TaskId(str(record["msg_id"]))] = record
    return found


def records_of(
    connection: Connection, task_ids: Iterable[TaskId], keys: Sequence[str]
) -> dict[TaskId, Record]:
    """Return records of tasks by id.

    Raises
    ------
    KeyError
        If a task is not known.
    """
    wanted = list(dict.fromkeys(task_ids))
    found = known_records(connection, wanted, keys)
    _check_known(wanted, found)
    return found


def statuses_of(connection: Connection, task_ids: Sequence[TaskId]) -> dict[TaskId, str]:
    """Return the status of tasks by id; ``"pending"`` if a task has not ended.

    Raises
    ------
    KeyError
        If a task is not known.
    """
    found: dict[TaskId, str] = {}
    for some in chunks(task_ids, IDS_COUNT_MAX):
        answer = ask_recorder(connection, "status", {"task_ids": some})
        found |= cast("dict[TaskId, str]", answer)
    _check_known(task_ids, found)
    return found


def _check_known(task_ids: Iterable[TaskId], found: Mapping[TaskId, object]) -> None:
    for task_id in task_ids:
        if task_id not in found:
            raise KeyError(f"No such message: {task_id}")


def chunks(items: Sequence[T], length: int) -> Iterator[Sequence[T]]:
    """Yield `items` in pieces of at most `length`."""
    for start in range(0, len(items), length):
        yield items[start : start + length]


# -- the controller --------------------------------------------------------------------


def ask_state(connection: Connection, kind: type[T], *question: Any, **more: Any) -> T:  # noqa: ANN401
    """Ask the controller; return the answer as this type. See `AskState` for the question."""
    answer = connection.answer_to(lambda number: AskState(number, *question, **more))
    return msgspec.msgpack.decode(content_of(*answer), type=kind)


class OverviewPoller:
    """Asks how busy a cluster is, without ever waiting for long.

    There is only one open request at a time, so that a controller that was unreachable does not
    have to answer many old ones.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._asked: int | None = None

    def poll(self, timeout_s: float) -> Overview | None:
        """Return the answer of the controller, or None if it takes too long.

        Raises
        ------
        ClusterError
            If the cluster was stopped, so that no answer will ever arrive.
        """
        if self._asked is None:
            self._asked = self._connection.ask(lambda number: AskState(number, "overview"))
        request_id = self._asked
        if not self._connection.wait(
            partial(self._connection.has_reply, request_id), timeout_s
        ):
            return None
        self._asked = None
        reply, buffers = self._connection.take_reply(request_id)
        return msgspec.msgpack.decode(content_of(reply, buffers), type=Overview)
