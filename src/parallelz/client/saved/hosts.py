"""The ways to the host that has a saved map; see `store.saved_requests`."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from functools import partial
from typing import Protocol

import msgspec

from parallelz.client.wire.connection import Connection
from parallelz.protocol.messages import AskSaved
from parallelz.store import saved_maps
from parallelz.store.saved_requests import Home, Request, serve


class Ask(Protocol):
    """The type of a function that runs a request on the host with a saved map's files."""

    def __call__[T](self, request: Request[T], /) -> T:
        """Run a request on the host that has a saved map's files, and return its answer."""


def own_home() -> Home:
    """Return the path and inode of the folder in which this program looks for saved maps.

    Requests carry them, so that the controller can tell whether it sees the same folder. If so,
    it saves maps there, where `parallelz.load` finds them.
    """
    return Home.at(saved_maps.root())


def ask_here[T](request: Request[T]) -> T:
    """Run a request for a saved map's files in this process, as they are on this host."""
    return request.run()


def message_for[T](request: Request[T]) -> Callable[[int], AskSaved]:
    """Return a function that builds the controller's message for a request on a saved map."""
    return partial(AskSaved, data=msgspec.msgpack.encode(request))


def through(connection: Connection) -> Ask:
    """Return a function that runs requests for a saved map's files on the controller."""

    def ask[T](request: Request[T]) -> T:
        return request.answer_in(connection.answer_to(message_for(request), msgspec.Raw))

    return ask


@contextlib.contextmanager
def visiting(
    host: str | None, python: str | os.PathLike[str] | None, setup: str | None
) -> Iterator[Ask]:
    """Yield a function that runs requests on saved maps without a cluster.

    They run in this process if `host` is None, and otherwise through one SSH login.
    """
    from parallelz.transport.login.script import Site, refuse_without_host  # seldom needed

    if host is None:
        refuse_without_host(python, setup)
        yield ask_here
        return
    from parallelz.transport.login.visit import Visit

    with Visit(Site.of(host, python, setup)) as visit:

        def ask[T](request: Request[T]) -> T:
            function = f"{serve.__module__}:{serve.__name__}"
            return request.answer_in(visit.call(function, msgspec.msgpack.encode(request)))

        yield ask
