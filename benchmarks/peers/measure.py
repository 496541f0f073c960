"""The clock: one function per row, the same for all peers.

Each returns one figure. A row measured by rate first tries a small count, then as many tasks
as take about a second, so that neither a fast peer is lost in noise nor a slow one in time.
"""

from __future__ import annotations

import statistics
import sys
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from benchmarks.peers import workload
from benchmarks.peers.peer import WORKER_COUNT, Peer


class Effort(NamedTuple):
    """How much is measured."""

    run_s: float  # about so long per row
    array_bytes: int
    array_count: int
    dag_length: int


FULL = Effort(1.0, 32 << 20, 3, 1_000)
QUICK = Effort(0.2, 16 << 20, 2, 300)


def start(peer: Peer, effort: Effort) -> float:
    begin_s = time.perf_counter()
    peer.start()
    return time.perf_counter() - begin_s


def round_trip(peer: Peer, effort: Effort) -> float:
    return _median_call_s(peer.call, effort) * 1e6


def direct_trip(peer: Peer, effort: Effort) -> float:
    return _median_call_s(peer.call_direct, effort) * 1e6


def submit(peer: Peer, effort: Effort) -> float:
    def run(count: int) -> None:
        _check(peer.collect(peer.submit(workload.noop, range(count))), count)

    return _rate(run, effort, count_min=200, count_max=30_000)


def submit_own(peer: Peer, effort: Effort) -> float:
    script = sys.modules["__main__"]  # `harness`
    readings = [script.Reading("north", number) for number in range(30_000)]

    def run(count: int) -> None:
        _check(peer.collect(peer.submit(script.value_of, readings[:count])), count)

    return _rate(run, effort, count_min=200, count_max=len(readings))


def map_single(peer: Peer, effort: Effort) -> float:
    def run(count: int) -> None:
        _check(peer.map_single(range(count)), count)

    return _rate(run, effort, count_min=200, count_max=100_000)


def dag(peer: Peer, effort: Effort) -> float:
    graph = workload.random_graph(effort.dag_length)
    peer.dag(graph[:100])
    begin_s = time.perf_counter()
    results = peer.dag(graph)
    elapsed_s = time.perf_counter() - begin_s
    _check(results, len(graph))
    return len(graph) / elapsed_s


def actor_call(peer: Peer, effort: Effort) -> float:
    with peer.actor(sys.modules["__main__"].Tally) as (add, collect):
        return _median_call_s(lambda amount: collect([add(amount)]), effort) * 1e6


def actor_burst(peer: Peer, effort: Effort) -> float:
    with peer.actor(sys.modules["__main__"].Tally) as (add, collect):

        def run(count: int) -> None:
            totals = collect([add(1) for _ in range(count)])
            if max(totals) - min(totals) != count - 1:
                raise ValueError(f"the actor has not counted {count} calls")

        return _rate(run, effort, count_min=200, count_max=30_000)


def push(peer: Peer, effort: Effort) -> float:
    peer.push(workload.make_array(effort.array_bytes))
    times_s = []
    for _ in range(effort.array_count):
        array = workload.make_array(effort.array_bytes)  # a new one: nobody knows it yet
        begin_s = time.perf_counter()
        peer.push(array)
        times_s.append(time.perf_counter() - begin_s)
    return _megabytes(effort) / statistics.median(times_s)


def pull(peer: Peer, effort: Effort) -> float:
    for _ in range(WORKER_COUNT):  # unnamed workers: both have likely made theirs then
        peer.pull(effort.array_bytes)
    times_s = []
    for _ in range(effort.array_count):
        begin_s = time.perf_counter()
        arrays = peer.pull(effort.array_bytes)
        times_s.append(time.perf_counter() - begin_s)
        steps = [round(float(array[1] - array[0]), 6) for array in arrays]
        if steps != [1.0] * WORKER_COUNT:
            raise ValueError("these are not the arrays that were asked for")
        del arrays  # where they share memory, it is free again
    return _megabytes(effort) / statistics.median(times_s)


MEASURES: dict[str, Callable[[Peer, Effort], float]] = {
    measure.__name__: measure
    for measure in (
        start,
        round_trip,
        direct_trip,
        submit,
        submit_own,
        map_single,
        dag,
        actor_call,
        actor_burst,
        push,
        pull,
    )
}


def _repeated(run: Callable[[], object], limit_s: float, count_max: int = 1_000) -> list[float]:
    """Return how long each run took, of as many as fit in the time; at least one."""
    times_s: list[float] = []
    end_s = time.perf_counter() + limit_s
    while not times_s or (time.perf_counter() < end_s and len(times_s) < count_max):
        begin_s = time.perf_counter()
        run()
        times_s.append(time.perf_counter() - begin_s)
    return times_s


def _median_call_s(call: Callable[[int], object], effort: Effort) -> float:
    _repeated(lambda: call(1), effort.run_s / 4)
    return statistics.median(_repeated(lambda: call(1), effort.run_s))


def _rate(
    run: Callable[[int], object], effort: Effort, *, count_min: int, count_max: int
) -> float:
    run(count_min)
    begin_s = time.perf_counter()
    run(count_min)
    pilot_s = time.perf_counter() - begin_s
    count = int(max(count_min, min(count_max, count_min * effort.run_s / pilot_s)))
    begin_s = time.perf_counter()
    run(count)
    return count / (time.perf_counter() - begin_s)


def _check(results: Sequence, count: int) -> None:
    if len(results) != count or results[0] != 0 or results[-1] != count - 1:
        raise ValueError(f"the results of {count} tasks are not what they should be")


def _megabytes(effort: Effort) -> float:
    return WORKER_COUNT * effort.array_bytes / 1e6
