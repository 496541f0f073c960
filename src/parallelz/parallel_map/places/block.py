"""`parallelz.using`: a block whose maps share their engines."""

from __future__ import annotations

import math
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from types import TracebackType
from typing import Any, TypeVar

from parallelz.client.client import Client
from parallelz.client.error_hooks import give_hints
from parallelz.client.views.balanced import LoadBalancedView
from parallelz.cluster.for_pools import config_of
from parallelz.errors import ParallelzError
from parallelz.parallel_map.map_call import default_cluster_options
from parallelz.parallel_map.open_blocks import Block, innermost, unentered
from parallelz.parallel_map.place_options import warn_of_new_profile, without_negative_n
from parallelz.parallel_map.workers import Workers, serving
from parallelz.pool.own_cluster import OwnCluster
from parallelz.protocol.safe_strings import brief_repr

F = TypeVar("F", bound=Callable[..., Any])


class _Using(AbstractContextManager[None]):
    """A context manager or decorator that notes whether it is used as either."""

    def __init__(self, client: object, cluster_options: dict[str, Any]) -> None:
        self._block = _block(client, cluster_options)
        self._mark = object()
        unentered[self._mark] = threading.get_ident()

    def __enter__(self) -> None:
        unentered.pop(self._mark, None)
        self._block.__enter__()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._block.__exit__(kind, error, trace)

    def __call__(self, function: F) -> F:
        unentered.pop(self._mark, None)
        return self._block(function)


def using(
    client: Client | LoadBalancedView | None = None,
    /,
    **cluster_options: Any,  # noqa: ANN401 - of `Cluster`
) -> _Using:
    """Run each `map` and `imap` of a ``with`` block on the same engines.

    ::

        with parallelz.using(n=64, engines="slurm"):  # one wait in the queue
            for generation in range(100):
                scores = parallelz.map(score, population)

    These engines are not forks of the program. Each map starts from the present globals of your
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
    return _Using(client, cluster_options)


@contextmanager
def _block(client: object, cluster_options: dict[str, Any]) -> Iterator[None]:
    with ExitStack() as stack:
        size_max = math.inf
        if client is None:
            started = stack.enter_context(ExitStack())
            options = without_negative_n(cluster_options or default_cluster_options())
            warn_of_new_profile(options)
            own = started.enter_context(OwnCluster(options))
            own.start()
            workers = stack.enter_context(serving(own, started))
            if (config := config_of(own.cluster)) is not None:
                size_max = config.cluster.n_max or own.size
        elif cluster_options:
            raise TypeError("using takes a client or the arguments of a Cluster, but not both")
        else:
            workers = Workers(_view_of(client))
        # Not `reset`, because each cell of a notebook may have a context of its own.
        stack.callback(innermost.set, innermost.get())
        innermost.set(Block(workers, size_max, os.getpid()))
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
