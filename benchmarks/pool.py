"""``python -m benchmarks.pool``: what a seed costs, and `Pool` beside a balanced view."""

from __future__ import annotations

import importlib.util
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import numpy as np

import parallelz
from benchmarks.parts import Figures, measure_parts

WORKER_COUNT = 2
ROUNDS = 5
SEEDED_COUNT = 10_000


def _medians(
    jobs: Mapping[str, Callable[[], object]], rest: Callable[[], object]
) -> dict[str, float]:
    """Run the jobs in turn, and return the median seconds of each."""
    times_s: dict[str, list[float]] = {name: [] for name in jobs}
    for _ in range(ROUNDS):
        for name, job in jobs.items():
            began_s = time.perf_counter()
            job()
            times_s[name].append(time.perf_counter() - began_s)
            rest()
    return {name: statistics.median(each) for name, each in times_s.items()}


def seed() -> Figures:
    """Microseconds that a seed adds to each item of a map on one engine."""
    figures: Figures = {}
    with parallelz.Cluster(n=1) as client:
        catch_up = partial(client.db_query, {"msg_id": "-"})

        def added_us(function: Callable[[int], object]) -> float:
            job = partial(client.load_balanced_view().map_sync, function, range(SEEDED_COUNT))
            took_s = _medians({"without": job, "with": partial(job, seed=1)}, catch_up)
            return (took_s["with"] - took_s["without"]) / SEEDED_COUNT * 1e6

        figures["random and numpy.random"] = added_us(abs)
        figures["and the task calls rng()"] = added_us(lambda _: parallelz.rng().random())
        if importlib.util.find_spec("torch"):
            client[:].execute("import torch", block=True)
            figures["and torch is imported"] = added_us(lambda _: parallelz.rng().random())
    return figures


def pool() -> Figures:
    """Seconds for jobs in a Pool and in a balanced view."""
    arrays, numbers = list(np.ones((500, 10_000))), range(100_000)
    walkers = list(np.ones((32, 5)))
    figures: Figures = {}
    with parallelz.Pool(WORKER_COUNT) as pool, parallelz.Cluster(n=WORKER_COUNT) as client:
        view = client.load_balanced_view()
        jobs: dict[str, tuple[Callable[[], object], Callable[[], object]]] = {
            "map of 100,000 numbers": (
                lambda: pool.map(abs, numbers),
                lambda: view.map_sync(abs, numbers),
            ),
            "the same with chunksize=1": (
                lambda: pool.map(abs, numbers, 1),
                lambda: view.map_sync(abs, numbers),
            ),
            "map of 500 arrays of 80 kB": (
                lambda: pool.map(np.negative, arrays),
                lambda: view.map_sync(np.negative, arrays),
            ),
            "100 maps of 32 small arrays": (
                lambda: [pool.map(np.sum, walkers) for _ in range(100)],
                lambda: [view.map_sync(np.sum, walkers) for _ in range(100)],
            ),
            "imap of 10,000 numbers": (
                lambda: list(pool.imap(abs, range(10_000))),
                lambda: list(view.imap(abs, range(10_000))),
            ),
            "3,000 calls at once": (
                lambda: [k.get() for k in [pool.apply_async(abs, [n]) for n in range(3000)]],
                lambda: [k.get() for k in [view.apply_async(abs, n) for n in range(3000)]],
            ),
            "1,000 round trips": (
                lambda: [pool.apply(abs, [n]) for n in range(1000)],
                lambda: [view.apply_sync(abs, n) for n in range(1000)],
            ),
        }
        catch_up = partial(client.db_query, {"msg_id": "-"})
        for name, (in_pool, in_view) in jobs.items():
            took_s = _medians({"Pool": in_pool, "view": in_view}, catch_up)
            figures[name] = {key: round(value, 3) for key, value in took_s.items()}
    return figures


def main(argv: Sequence[str] | None = None) -> int:
    with tempfile.TemporaryDirectory() as directory:
        os.environ["IPYTHONDIR"] = directory  # so that the history begins empty
        return measure_parts("pool", {"seed": seed, "pool": pool}, argv)


if __name__ == "__main__":
    sys.exit(main())
