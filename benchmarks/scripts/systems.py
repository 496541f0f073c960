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


def _batches(items: Sequence[Any], count: int) -> list[Sequence[Any]]:
    size = math.ceil(len(items) / (4 * count))  # as in `multiprocessing`
    return [items[start : start + size] for start in range(0, len(items), size)]


def _ipyparallel(count: int) -> Iterator[Map]:
    import ipyparallel

    with ipyparallel.Cluster(n=count, log_level=40) as client:
        client[:].use_cloudpickle().get()  # or tasks would lack the script's globals
        view = client.load_balanced_view()
        yield lambda function, items: view.map_sync(
            function, items, chunksize=len(_batches(items, count)[0])
        )


def _ray(count: int) -> Iterator[Map]:
    import ray

    run_batch = ray.remote(lambda batch, function: [*map(function, batch)])
    stored = functools.cache(ray.put)

    def parallel_map(function: Callable[[Any], Any], items: Sequence[Any]) -> list[Any]:
        futures = [run_batch.remote(each, stored(function)) for each in _batches(items, count)]
        return [result for batch in ray.get(futures) for result in batch]

    with ray.init(num_cpus=count, include_dashboard=False, log_to_driver=False):
        yield parallel_map


def _dask(count: int) -> Iterator[Map]:
    from distributed import Client

    @functools.cache
    def scattered(function: Callable[[Any], Any]) -> object:
        return client.scatter(function, broadcast=True, hash=False)

    def parallel_map(function: Callable[[Any], Any], items: Sequence[Any]) -> list[Any]:
        # dask's manual advises batches and `scatter`. Otherwise each item would be a task that
        # brings its own copy of the function's globals.
        futures = client.map(
            lambda batch, function: [*map(function, batch)],
            client.scatter(_batches(items, count), hash=False),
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
    "ipyparallel": _ipyparallel,
    "dask": _dask,
    "Ray": _ray,
    "Cluster": _cluster,
    "Pool": _pool,
    "map": _map,
}


def workers(count: int) -> AbstractContextManager[Map]:
    """Return a context with the workers of the system that the command line names."""
    if len(sys.argv) != 2 or sys.argv[1] not in SYSTEMS:
        sys.exit(f"usage: python {sys.argv[0]} {{{','.join(SYSTEMS)}}}")
    return contextmanager(SYSTEMS[sys.argv[1]])(count)
