"""``python -m benchmarks.imitated_cores``: what a short map costs on an imitation of 64 cores.

The program is told that it has them, and OpenBLAS gets a thread for each, as on such a host.
All still run on the cores of this machine, so only CPU times and counts mean anything.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Sequence

from benchmarks.parts import Figures, measure_parts

PROGRAM = """
import json, multiprocessing, os, resource, statistics, time
import numpy as np, threadpoolctl, parallelz

CORES, times = {core_count}, np.linspace(0, 9, 20_000)
os.sched_getaffinity = lambda _: set(range(CORES))
threadpoolctl.threadpool_limits(CORES)

def work(k):
    return float(np.sin(k * times).sum()), len(os.listdir("/proc/self/task"))

def pool(f, items):
    with multiprocessing.get_context("fork").Pool(CORES) as workers:
        return workers.map(f, items)

def ours(f, items):
    return parallelz.map(f, items, n=CORES, progress=False)

def cpu_s():
    return time.process_time() + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

costs_s = []
for _ in range(1 + {rounds}):
    before_s = cpu_s()
    values, thread_counts = zip(*{system}(work, range(20)))
    costs_s.append(cpu_s() - before_s)
    assert [*values] == [work(k)[0] for k in range(20)]
print(json.dumps([statistics.median(costs_s[1:]), max(thread_counts)]))
"""


def short(core_count: int = 64, rounds: int = 5) -> Figures:
    """A further map of 20 items and 5 ms of work, on an imitation of 64 cores."""
    figures: Figures = {}
    costs_s = []
    for name, system in (("new Pool", "pool"), ("map", "ours")):
        source = PROGRAM.format(core_count=core_count, rounds=rounds, system=system)
        cpu_s, thread_count = json.loads(
            subprocess.check_output([sys.executable, "-c", source])
        )
        costs_s.append(cpu_s)
        figures[f"{name}: CPU ms of all processes"] = 1000 * cpu_s
        figures[f"{name}: threads in a worker"] = thread_count
    return {**figures, "map / new Pool": costs_s[1] / costs_s[0]}


def main(argv: Sequence[str] | None = None) -> int:
    return measure_parts("imitated_cores", {"short": short}, argv)


if __name__ == "__main__":
    sys.exit(main())
