"""``python -m benchmarks.scale``: maps on dozens, hundreds and thousands of engines.

Tasks sleep, so that a small machine can stand for many cores. All overhead then competes for
its few cores, and the CPU time of the controller says more about a real cluster than seconds.
"""

from __future__ import annotations

import itertools
import multiprocessing
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
import psutil

import parallelz
from benchmarks.parts import Figures, measure_parts
from benchmarks.stand_ins import stand_ins
from benchmarks.traffic import World, durations

ROUNDS = 3
IDLE_S = 0.3  # without CPU time; then the recorder counts as idle
BUSY_SHARE = 0.9
CLIENT_S = 1e-5  # for each item in the simulation; enough for small records
TASK_STEPS_S = (0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0)
# Engines, and for how long the simulated map would keep them busy.
SIMULATED = ((2, 1), (64, 2), (256, 10), (1024, 30), (4096, 60), (10_000, 120))
# The mean duration of a task, and how to make the data that it gets and returns.
JOBS: dict[str, tuple[float, Callable[[int], object]]] = {
    "numbers": (0.002, float),
    "records": (0.004, lambda n: {"id": n, "name": f"sample {n}", "values": [n / 2] * 4}),
    "arrays": (0.01, lambda n: np.full(2000, n / 2)),
}


def _echo(item: tuple[float, object]) -> object:
    time.sleep(item[0])
    return item[1]


def _durations(task_s: float, work_s: float, *, is_even: bool = True) -> list[float]:
    drawn = itertools.cycle(durations(task_s, is_even=is_even))
    return [*itertools.islice(drawn, round(work_s / task_s))]


def _recorder() -> psutil.Process:
    children = psutil.Process().children(recursive=True)
    return next(each for each in children if "recorder" in " ".join(each.cmdline()))


def _rest(client: parallelz.Client, recorder: psutil.Process) -> None:
    client.db_query({"msg_id": "-"})
    while recorder.cpu_percent(IDLE_S):
        pass


def _timed(
    run: Callable[..., Any], items: Sequence[object], dealer: psutil.Process
) -> tuple[float, float]:
    """Return the seconds of a map, and the CPU time of the process that hands out its tasks."""
    cpu_s, began_s = sum(dealer.cpu_times()[:2]), time.perf_counter()
    assert len(run(items)) == len(items)
    return time.perf_counter() - began_s, sum(dealer.cpu_times()[:2]) - cpu_s


def dozens(counts: Sequence[int] = (16, 32, 48, 64), map_s: float = 0.5) -> Figures:
    """Time divided by that of multiprocessing.Pool, for maps that would take 0.5 s."""
    ratios: dict[str, float] = {}
    for count in counts:
        with multiprocessing.Pool(count) as pool, parallelz.Cluster(n=count) as client:
            view, recorder = client.load_balanced_view(), _recorder()
            runs = partial(pool.map, _echo), partial(view.map_sync, _echo)
            for (name, (task_s, make)), is_even in itertools.product(
                JOBS.items(), (True, False)
            ):
                drawn = _durations(task_s, count * map_s, is_even=is_even)
                items = [(each_s, make(number)) for number, each_s in enumerate(drawn)]
                for run in runs:
                    run(items[: 4 * count])
                rounds = []
                for _ in range(ROUNDS):
                    _rest(client, recorder)
                    rounds.append([_timed(run, items, recorder)[0] for run in runs])
                theirs_s, ours_s = map(statistics.median, zip(*rounds, strict=True))
                title = f"{count} engines, {name}, {'even' if is_even else 'uneven'}"
                ratios[title] = ours_s / theirs_s
    return {**ratios, "geometric mean": statistics.geometric_mean(ratios.values())}


def hundreds(count: int = 256, map_s: float = 5) -> Figures:
    """256 workers, beside a Pool with chunksize=1, for maps that would take 5 s."""
    figures: Figures = {}

    def measure(name: str, run: Callable[..., Any], dealer: psutil.Process) -> None:
        run([0.05] * 2 * count)
        for task_s in (0.1, 0.03):
            items = _durations(task_s, count * map_s)
            took_s, cpu_s = _timed(run, items, dealer)
            figures[f"{name}, tasks of {task_s} s: seconds"] = took_s
            figures[f"{name}, tasks of {task_s} s: µs for each"] = 1e6 * cpu_s / len(items)

    with multiprocessing.Pool(count) as pool:
        measure("Pool", partial(pool.map, time.sleep, chunksize=1), psutil.Process())
    with parallelz.Cluster(n=count, engine_timeout=200) as client:
        run = partial(client.load_balanced_view().map_sync, time.sleep)
        measure("parallelz", run, _recorder().parent())
    return figures


def thousands(
    count: int = 1000, map_s: float = 30, tasks_s: Sequence[float] = (0.5,)
) -> Figures:
    """A real controller with 1,000 stand-ins over TCP, for maps that would take 30 s."""
    with stand_ins(count) as cluster:
        recorder = _recorder()
        controller, run = (
            recorder.parent(),
            partial(cluster.client.load_balanced_view().map_sync, abs),
        )
        figures: Figures = {
            "idle: % of a core in the controller": controller.cpu_percent(map_s / 10)
        }
        for task_s in tasks_s:
            _rest(cluster.client, recorder)
            items, before_count = range(round(count * map_s / task_s)), cluster.prepare(task_s)
            loop_s = _loop_cpu_s(controller)
            took_s, cpu_s = _timed(run, items, controller)
            loop_s = _loop_cpu_s(controller) - loop_s
            message_count = cluster.prepare(task_s) - before_count
            figures |= {
                f"tasks of {task_s} s: % busy": 100 * map_s / took_s,
                f"tasks of {task_s} s: messages for each": message_count / len(items),
                f"tasks of {task_s} s: µs of the loop for a message": 1e6
                * loop_s
                / message_count,
                f"tasks of {task_s} s: % of a core in the controller": 100 * cpu_s / took_s,
            }
    return figures


def _loop_cpu_s(controller: psutil.Process) -> float:
    """Return the CPU time of the main thread; ZeroMQ's can use another core."""
    thread = next(each for each in controller.threads() if each.id == controller.pid)
    return float(thread.user_time + thread.system_time)


def simulated() -> Figures:
    """The shortest tasks, in seconds, that keep engines 90 % busy in simulated time."""
    figures: Figures = {}
    for (count, map_s), is_even in itertools.product(SIMULATED, (True, False)):
        steps_s = (step_s for step_s in TASK_STEPS_S if step_s > count * CLIENT_S)
        title = f"{count} engines for {map_s} s, {'even' if is_even else 'uneven'}"
        figures[title] = None
        for task_s in steps_s:
            drawn = durations(task_s, is_even=is_even)
            world = World(count, drawn, round(count * map_s / task_s), pickling_s=CLIENT_S)
            if world.run().busy_share >= BUSY_SHARE:
                figures[title] = task_s
                break
    return figures


def main(argv: Sequence[str] | None = None) -> int:
    with tempfile.TemporaryDirectory() as directory:
        os.environ["IPYTHONDIR"] = directory  # so that the history begins empty
        parts = {part.__name__: part for part in (dozens, hundreds, thousands, simulated)}
        return measure_parts("scale", parts, argv)


if __name__ == "__main__":
    sys.exit(main())
