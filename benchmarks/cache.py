"""``python -m benchmarks.cache``: how long a map takes to store and to find its results."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence

import parallelz
from benchmarks.parts import Figures, measure_parts

COUNT = 100_000

JOBS = {
    "numbers": lambda: (lambda x: x / 2, range(COUNT), None),
    "numbers with a seed": lambda: (lambda x: x / 2, range(COUNT), 1),
    "small dicts": lambda: (dict, [{"rate": n / 7, "size": n} for n in range(COUNT)], None),
}


def map_s(job: str, *, cache: bool) -> float:
    """Return how long a job takes on a new cluster."""
    function, items, seed = JOBS[job]()
    with parallelz.Cluster(n=2) as client:
        view = client.load_balanced_view()
        began_s = time.perf_counter()
        results = view.map_sync(function, items, seed=seed, cache=cache)
        took_s = time.perf_counter() - began_s
    assert results == [*map(function, items)]
    return took_s


def maps() -> Figures:
    """Seconds for a map of 100,000 items, each time in a new program."""
    figures: Figures = {}
    for job in JOBS:
        for title, cache in (("no cache", False), ("first run", True), ("all cached", True)):
            code = f"from benchmarks.cache import map_s; print(map_s({job!r}, cache={cache}))"
            printed = subprocess.check_output([sys.executable, "-c", code])
            figures[f"{job}: {title}"] = float(printed)
    return figures


def main(argv: Sequence[str] | None = None) -> int:
    with tempfile.TemporaryDirectory() as directory:
        os.environ["IPYTHONDIR"] = directory  # so that the cache begins empty
        return measure_parts("cache", {"maps": maps}, argv)


if __name__ == "__main__":
    sys.exit(main())
