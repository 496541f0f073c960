"""`parallelz.using`: a block whose maps share their engines."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple

from parallelz.client.client import Client
from parallelz.client.error_hooks import give_hints
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.cluster.for_pools import config_of
from parallelz.errors import ParallelzError
from parallelz.pool.map_call import default_cluster_options
from parallelz.pool.own_cluster import OwnCluster
from parallelz.pool.workers import Workers, serving
from parallelz.protocol.safe_strings import brief_repr


class Block(NamedTuple):
    """The engines of `using`, the most that it can have, and the process that entered it."""

    workers: Workers
    size_max: float
    pid: int


_current: ContextVar[Block | None] = ContextVar("block", default=None)


def current_block() -> Block | None:
    """Return the innermost block of this context; a forked process has none."""
    block = _current.get()
    return block if block is not None and block.pid == os.getpid() else None


@contextmanager
def using(
    client: Client | LoadBalancedView | None = None,
    /,
    **cluster_options: Any,  # noqa: ANN401 - of `Cluster`
) -> Iterator[None]:
    """Run each `map` and `imap` of a ``with`` block on the same engines.

    ::

        with parallelz.using(n=64, engines="slurm"):  # one wait in the queue
            for generation in range(100):
                scores = parallelz.map(score, population)

    These engines are no forks of the program. Each map starts from the present globals of your
    script, but what tasks leave in modules stays. The `n` of a map limits how many of its tasks
    run at once, and an error cancels only these tasks. A map with `cluster_options` starts its
    own workers.

    Blocks nest, and belong to their context, as `contextvars` do: a new thread is outside.

    Parameters
    ----------
    client
        A client or balanced view of a running cluster, which goes on after the block. The
        options of a view are the defaults of the maps.
    **cluster_options
        Instead, the arguments of a `Cluster` that runs during the block. Without any, those in
        the variable ``PARALLELZ_MAP_OPTIONS``.
    """
    with ExitStack() as stack:
        size_max = math.inf
        if client is None:
            started = stack.enter_context(ExitStack())
            own = started.enter_context(
                OwnCluster(cluster_options or default_cluster_options())
            )
            own.start()
            workers = stack.enter_context(serving(own, started))
            if (config := config_of(own.cluster)) is not None:
                size_max = config.cluster.n_max or own.size
        elif cluster_options:
            raise TypeError("using takes a client or the arguments of a Cluster, but not both")
        else:
            workers = Workers(_view_of(client))
        # Not `reset`, because each cell of a notebook may have a context of its own.
        stack.callback(_current.set, _current.get())
        _current.set(Block(workers, size_max, os.getpid()))
        try:
            yield
        except Exception as error:
            stack.close()  # as without an error, because earlier maps may have open files
            if isinstance(error, ParallelzError):
                give_hints()
            raise


def _view_of(client: object) -> LoadBalancedView:
    if isinstance(client, Client):
        client = client.load_balanced_view()
    if not isinstance(client, LoadBalancedView):
        raise TypeError(
            "using takes a client, a balanced view, or keywords as in using(n=4), not"
            f" {brief_repr(client)}"
        )
    client.client.connection.check_open()
    return client.with_flags(bound=False, keep=False)
