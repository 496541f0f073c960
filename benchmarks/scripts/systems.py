"""The parallel map of each system, with its default options.

Each function imports its library itself, so that a script pays for no other.
"""

import functools
import math
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any

Map = Callable[[Callable[[Any], Any], Sequence[Any]], list[Any]]


def _multiprocessing(method: str, count: int) -> Iterator[Map]:
    import multiprocessing

    with multiprocessing.get_context(method).Pool(count) as pool:
        yield pool.map


def _joblib(count: int) -> Iterator[Map]:
    import joblib

    with joblib.Parallel(count) as parallel:
        yield lambda function, items: parallel(map(joblib.delayed(function), items))


def _dask(count: int) -> Iterator[Map]:
    from distributed import Client

    @functools.cache
    def scattered(function: Callable[[Any], Any]) -> object:
        return client.scatter(function, broadcast=True, hash=False)

    def run_batch(batch: Sequence[Any], function: Callable[[Any], Any]) -> list[Any]:
        return [function(item) for item in batch]

    def parallel_map(function: Callable[[Any], Any], items: Sequence[Any]) -> list[Any]:
        # dask's manual advises batches and `scatter`. Otherwise each item would be a task that
        # brings its own copy of the function's globals.
        size = math.ceil(len(items) / (4 * count))  # as in `multiprocessing`
        batches = [items[start : start + size] for start in range(0, len(items), size)]
        futures = client.map(
            run_batch,
            client.scatter(batches, hash=False),
            function=scattered(function),
            pure=False,
        )
        return [result for batch in client.gather(futures) for result in batch]

    # Otherwise dask divides the memory among the workers, and pauses those that need more.
    with Client(
        n_workers=count, threads_per_worker=1, memory_limit=0, dashboard_address=None
    ) as client:
        yield parallel_map


def _cluster(count: int) -> Iterator[Map]:
    import parallelz

    with parallelz.Cluster(n=count) as client:
        yield client.load_balanced_view().map_sync


def _pool(count: int) -> Iterator[Map]:
    import parallelz

    with parallelz.Pool(count) as pool:
        yield pool.map


def _map(count: int) -> Iterator[Map]:
    import parallelz

    yield functools.partial(parallelz.map, n=count)


SYSTEMS = {
    "multiprocessing": functools.partial(_multiprocessing, "fork"),
    "spawn": functools.partial(_multiprocessing, "spawn"),
    "joblib": _joblib,
    "dask": _dask,
    "Cluster": _cluster,
    "Pool": _pool,
    "map": _map,
}


def workers(count: int) -> AbstractContextManager[Map]:
    """Return a context with the workers of the system that the command line names."""
    if len(sys.argv) != 2 or sys.argv[1] not in SYSTEMS:
        sys.exit(f"usage: python {sys.argv[0]} {{{','.join(SYSTEMS)}}}")
    return contextmanager(SYSTEMS[sys.argv[1]])(count)
