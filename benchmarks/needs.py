"""How busy tasks with `cores` keep their hosts: ``python -m benchmarks.needs``.

The real scheduler places a seeded mix of tasks with 1 to 8 cores on simulated hosts of 16, in
simulated time. So the figures are the same on every machine, except for the time per task.
"""

from __future__ import annotations

import heapq
import random
import sys
import time
from collections.abc import Callable, Sequence

from benchmarks.parts import Figures, measure_parts
from parallelz.ids import Digest, EngineId, SessionId, task_id_of
from parallelz.protocol.messages import (
    EngineInfo,
    PeerInfo,
    SubmitTask,
    TaskFinished,
    TaskOptions,
)
from parallelz.scheduler.events import EngineArrived, Event, PlaceBatch
from parallelz.scheduler.scheduler import Scheduler

CLIENT = SessionId("client")
HOST_CORES = 16
TASK_CORES_MAX = 8
TASKS_PER_HOST = 200
DURATIONS_S = (10.0, 100.0)


def busy_share(host_count: int, seed: int) -> float:
    """Return which part of the cores was in use while tasks waited."""
    draw, core = random.Random(seed), Scheduler()
    tasks = [
        (draw.randint(1, TASK_CORES_MAX), draw.uniform(*DURATIONS_S))
        for _ in range(TASKS_PER_HOST * host_count)
    ]
    running: list[tuple[float, PlaceBatch, int]] = []
    used = [0] * host_count
    now_s = used_s = 0.0
    started_count = 0

    def handle(event: Event, source: SessionId, *, places: bool = True) -> None:
        nonlocal started_count
        for action in core.handle(event, source, now_s, places=places):
            if isinstance(action, PlaceBatch):
                cores, duration_s = tasks[action.number]
                used[action.engine_id // HOST_CORES] += cores
                assert max(used) <= HOST_CORES, "a host is overbooked"
                heapq.heappush(running, (now_s + duration_s, action, cores))
                started_count += 1

    for number in range(host_count * HOST_CORES):
        host, session = f"host-{number // HOST_CORES}", SessionId(f"engine-{number}")
        peer = PeerInfo(host, host, number, core_count=HOST_CORES)
        handle(EngineArrived(EngineInfo(EngineId(number), session, peer)), session)
    for number, (cores, _) in enumerate(tasks):
        options = TaskOptions(core_count=cores)
        task = SubmitTask(task_id_of(CLIENT, number), Digest(b"f"), 0.0, options=options)
        handle(task, CLIENT, places=number == len(tasks) - 1)
    while started_count < len(tasks):
        end_s, placed, cores = heapq.heappop(running)
        used_s += sum(used) * (end_s - now_s)
        now_s = end_s
        used[placed.engine_id // HOST_CORES] -= cores
        ended = TaskFinished(placed.task_ids()[0], "ok", 0.0, tasks[placed.number][1])
        handle(ended, SessionId(f"engine-{placed.engine_id}"))
    return used_s / (now_s * host_count * HOST_CORES)


def mix() -> Figures:
    """percent of the cores that are busy while tasks wait, the worst of three seeds"""
    return {
        f"% busy with {count} hosts": 100 * min(busy_share(count, seed) for seed in range(3))
        for count in (1, 2, 4, 8, 16)
    }


def cost() -> Figures:
    """processor time of the scheduler for each task, with 1,024 engines"""
    begin_s = time.process_time()
    busy_share(64, seed=0)
    return {"ms per task": 1e3 * (time.process_time() - begin_s) / (64 * TASKS_PER_HOST)}


PARTS: dict[str, Callable[[], Figures]] = {"mix": mix, "cost": cost}


def main(argv: Sequence[str] | None = None) -> int:
    """Measure the parts that are named, or all; return the exit status."""
    return measure_parts("needs", PARTS, argv)


if __name__ == "__main__":
    sys.exit(main())
