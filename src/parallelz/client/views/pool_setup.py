"""Runs the initializer of a pool, or of joblib's backend."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TypeVar

from parallelz.client.initializers import add_initializer
from parallelz.client.results.outcomes import is_parallelz_error
from parallelz.client.views.view import View
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.outgoing.initializers import Initializers
from parallelz.errors import CompositeError, RemoteError, as_original
from parallelz.serialize.payload import PLAIN
from parallelz.serialize.writable_arrays import wanting_writable

__tracebackhide__ = is_parallelz_error

V = TypeVar("V", bound=View)


def check_initializer(initializer: object) -> None:
    """Raise TypeError unless this is a callable or None."""
    if initializer is not None and not callable(initializer):
        raise TypeError("initializer must be a callable")


def with_initializer(
    view: V, initializer: Callable[..., object] | None, initargs: Iterable[object]
) -> tuple[V, Callable[[], None]]:
    """Return a view whose tasks alone see what an initializer sets, and how to release that."""
    if initializer is None:
        return view, lambda: None
    view, connection = copy.copy(view), view._connection
    view._pool_steps = steps = connection.initializers.open_pool()
    release = partial(connection.initializers.close_pool, steps)
    try:
        initialize(connection, steps, initializer, initargs, view.targets)
    except BaseException:
        release()
        raise
    return view, release


def initialize(
    connection: Connection,
    steps: Initializers,
    initializer: Callable[..., object],
    initargs: Iterable[object],
    targets: int | str | Sequence[int] | None = None,
) -> None:
    """Run an initializer on these engines now, and on others before their first task."""
    call = wanting_writable((PLAIN, tuple(initargs), {}))
    try:
        return add_initializer(connection, initializer, call, steps, targets)
    except RemoteError as error:
        first = error.failures[0] if isinstance(error, CompositeError) else error
    raise as_original(first)
