"""Closes the actors of a client before the client closes, its cluster stops or Python exits."""

from __future__ import annotations

import atexit
import contextlib
import sys
from weakref import WeakValueDictionary

from parallelz.client.actors.calls import Caller
from parallelz.client.last_tasks import NOTICE_S
from parallelz.client.wire.connection import Connection
from parallelz.errors import ClientClosed, ClusterError
from parallelz.ids import SessionId, TaskId
from parallelz.safe_strings import text_of
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import ClusterWarning, DataLossWarning

by_client: WeakValueDictionary[SessionId, OwnActors] = WeakValueDictionary()


class OwnActors:
    """Tracks the actors that one client has created, so that they are closed with it.

    The client's connection keeps this object alive.

    Attributes
    ----------
    callers
        The `Caller` of each actor that is open or being closed, by the actor's id.
    """

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.callers: dict[TaskId, Caller] = {}
        connection.close_actors = self.close
        connection.at_close.append(self.close)
        by_client[connection.session_id] = self
        # Again, so that it runs before the hook that stops this client's cluster.
        atexit.unregister(_close_all)
        atexit.register(_close_all)

    def add(self, caller: Caller) -> None:
        """Register a new actor, so that it is closed when its client closes."""
        for actor_id, each in list(self.callers.items()):
            if each.closing is not None and each.closing.ready():
                self.callers.pop(actor_id, None)
        self.callers[caller.address.actor_id] = caller

    def close(self) -> None:
        """Close all actors that this client has created, and wait until they are closed.

        If one fails to close, warn instead of raising, so that the others are still closed.
        """
        callers, self.callers = list(self.callers.values()), {}
        with contextlib.suppress(ClientClosed, ClusterError):  # then the engines close them
            for caller in callers:
                begin_closing(caller)
            for caller in callers:
                self._finish(caller)

    def _finish(self, caller: Caller) -> None:
        name = caller.address.name
        if not caller.begin_closing().wait(NOTICE_S):
            warn_user(
                f"the client waits until the actor {name} has finished its calls and is closed;"
                " press Ctrl-C to stop waiting",
                ClusterWarning,
            )
        try:
            caller.finish_closing()
        except ClientClosed, ClusterError, Warning:
            raise
        except Exception as error:  # noqa: BLE001 - of the user's code; the others must close
            cause = f"{type(error).__name__}: {text_of(error)}"
            warn_user(f"the actor {name} was not closed, because of {cause}", DataLossWarning)


def own_actors(connection: Connection) -> OwnActors:
    return by_client.get(connection.session_id) or OwnActors(connection)


def begin_closing(caller: Caller) -> None:
    """Submit the call that closes an actor after its pending calls, without waiting.

    If a KeyboardInterrupt is being handled, as when Ctrl-C leaves a ``with`` block, cancel
    those calls first. The user would otherwise have to wait for them.
    """
    if isinstance(sys.exception(), KeyboardInterrupt):
        caller.interrupt()
    caller.begin_closing()


def close(caller: Caller) -> None:
    """Close an actor or stream at the user's request, and wait until it is closed.

    Raise an error of its factory or its ``close`` that the user has not seen yet. Do nothing if
    the client is closed, because that has closed its actors.
    """
    if not caller.connection.is_closed:
        begin_closing(caller)
        caller.finish_closing()


def drop(caller: Caller) -> None:
    """Start to close an actor because the program no longer refers to its handle or stream.

    A finalizer calls this, so it does not wait, and ignores that the client may be closed.
    """
    with contextlib.suppress(ClientClosed, ClusterError):
        caller.begin_closing(is_dropped=True)


def _close_all() -> None:
    for own in list(by_client.values()):
        own.close()
