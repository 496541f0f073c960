"""Lets tasks call actors: an engine keeps a client for that, and a task awaits its calls."""

from __future__ import annotations

import sys
from collections import deque

from parallelz.client.actors.calls import Address, CallResult
from parallelz.client.actors.lifetime import by_client
from parallelz.client.wire.connect import connect
from parallelz.client.wire.connection import Connection
from parallelz.errors import ConnectionFileError
from parallelz.ids import program_of, session_of
from parallelz.structures.lru import LRU
from parallelz.system.processes.locks import lock_of_process
from parallelz.system.python.lending import is_on_engine, lenders

CONNECT_TIMEOUT_S = 60.0  # the controller may be restarting
PROGRAMS_COUNT_MAX = 4

# By program, because engines keep the globals and initializers of programs apart.
_connections: LRU[str, Connection] = LRU(PROGRAMS_COUNT_MAX)
_calls: dict[str, deque[CallResult]] = {}  # by task; several, if one has lent its engine


def connection_for(address: Address) -> Connection:
    """Return the connection through which an unpickled handle can call its actor.

    In the program that created the actor, that is its client's connection. In a task, the
    engine opens its own connection to the controller, and keeps it for later tasks. Anywhere
    else, raise RuntimeError.
    """
    client = session_of(address.actor_id)
    if (own := by_client.get(client)) is not None:
        return own.connection
    if not is_on_engine():
        raise RuntimeError(
            f"this process cannot call the actor {address.name}: a handle works only while the"
            " client that created it is open, in that program and in the tasks of its cluster"
        )
    with lock_of_process("connecting to actors"):
        connection = _connections.get(program_of(client))
        if connection is None or connection.is_closed:
            try:
                connection = connect(None, None, None, "", CONNECT_TIMEOUT_S, None, None)
            except ConnectionFileError as error:
                error.add_note(f"The task needs a client to call the actor {address.name}.")
                raise
        _connections.put(program_of(client), connection)
    return connection


def await_at_end(result: CallResult) -> None:
    """Make the task that runs in this process wait for a call of an actor before it ends.

    This way, a task counts as finished only when its calls are, and an error that it has not
    read makes it fail instead of getting lost.

    Outside a task, do nothing.
    """
    if is_on_engine() and (task_id := lenders[0].running_id):
        lenders[0].after_each_task(_await_calls)
        calls = _calls.setdefault(task_id, deque())
        while calls and calls[0].ready() and not calls[0]._has_unseen_error:
            calls.popleft()
        calls.append(result)


def _await_calls() -> None:
    """Wait for the actor calls that the ending task has made; raise the first unread error."""
    calls = _calls.pop(lenders[0].running_id, ()) if _calls else ()
    if not calls or isinstance(sys.exception(), KeyboardInterrupt):  # a cancelled task must end
        return
    for result in calls:
        result.wait()
    failed = [result for result in calls if result._has_unseen_error]
    errors = [result.exception() for result in failed]
    if errors and errors[0] is not None:
        errors[0].add_note(f"The task called {failed[0]._name}, and did not read this result.")
        raise errors[0]
