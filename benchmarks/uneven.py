"""Times a map of very uneven items, with the longest near the end.

    python -m benchmarks.uneven [--rounds 3] [--scale 1]

The items sleep, so that a small machine can stand for one with 16 cores. Each time includes the
start of the workers, except for joblib, which keeps them. The command exits with status 1 if
`priority` misses its goal.
"""

from __future__ import annotations

import argparse
import multiprocessing
import random
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import parallelz

COUNT, WORKER_COUNT = 200, 16
LONGEST_S = 6.0
GOAL = 1.1  # times the least possible time
WITH_PRIORITY = "map, with priority"


def lengths_s(scale: float) -> list[float]:
    """Return the lengths of the items, which are spread as the sizes of files often are."""
    dice = random.Random(1)
    lengths = [min(dice.lognormvariate(-1.5, 1.2), LONGEST_S / 2) for _ in range(COUNT)]
    lengths[-5] = LONGEST_S
    return [scale * each for each in lengths]


def least_s(lengths: Sequence[float]) -> float:
    """Return a time that no schedule can beat."""
    return max(*lengths, sum(lengths) / WORKER_COUNT)


def work(length_s: float) -> float:
    time.sleep(length_s)
    return length_s


def with_pool(lengths: Sequence[float], chunksize: int | None = None) -> list[float]:
    with multiprocessing.get_context("fork").Pool(WORKER_COUNT) as pool:
        return pool.map(work, lengths, chunksize)


def with_joblib(lengths: Sequence[float]) -> list[float]:
    import joblib

    return list(joblib.Parallel(WORKER_COUNT)(map(joblib.delayed(work), lengths)))


def with_map(lengths: Sequence[float], **options: Any) -> list[float]:  # noqa: ANN401
    return parallelz.map(work, lengths, n=WORKER_COUNT, progress=False, **options)


SYSTEMS: dict[str, Callable[[Sequence[float]], list[float]]] = {
    "Pool.map": with_pool,
    "Pool.map, chunksize=1": partial(with_pool, chunksize=1),
    "joblib": with_joblib,
    "map": with_map,
    WITH_PRIORITY: partial(with_map, priority=float),
    "map, with priority and memory": partial(
        with_map, priority=float, memory=lambda s: 1e7 * s
    ),
}


def measure(lengths: Sequence[float], names: Sequence[str], rounds: int) -> dict[str, float]:
    """Return the median seconds of each system. They take turns."""
    spans_s: dict[str, list[float]] = {name: [] for name in names}
    for _ in range(rounds):
        for name in names:
            began_s = time.perf_counter()
            values = SYSTEMS[name](lengths)
            spans_s[name].append(time.perf_counter() - began_s)
            if values != lengths:
                raise RuntimeError(f"{name} has given other results")
    return {name: statistics.median(each) for name, each in spans_s.items()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scale", type=float, default=1, help="multiplies the items' lengths")
    options = parser.parse_args()
    lengths = lengths_s(options.scale)
    with_joblib([options.scale] * 10 * WORKER_COUNT)  # long enough for all its workers to start
    figures, best_s = measure(lengths, [*SYSTEMS], options.rounds), least_s(lengths)
    print(f"| | seconds | divided by the least possible, {best_s:.2f} s |\n|---|--:|--:|")
    for name, span_s in figures.items():
        print(f"| {name} | {span_s:.2f} | {span_s / best_s:.2f} |")
    return int(figures[WITH_PRIORITY] > GOAL * best_s)


if __name__ == "__main__":
    sys.exit(main())
