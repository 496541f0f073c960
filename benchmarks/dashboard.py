"""Does looking at a cluster slow it down? ``python -m benchmarks.dashboard``

A cluster runs no-ops submitted one by one, in turns: with the dashboard open, and without.
While it is open, another process asks for what the most demanding page asks for.

The verdict comes from the CPU time per task of all processes. If all cores are busy, the
throughput is its inverse, and other programs on the machine disturb it much less.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import NamedTuple

import psutil

from benchmarks.__main__ import RESULTS_DIR
from benchmarks.history import (
    ENGINE_COUNT,
    PARTS,
    await_recorded,
    cpu_s,
    processes_of_one,
    run,
)
from benchmarks.machine import describe_machine
from parallelz import Client, Cluster

TASKS_COUNT = 100_000
ROUNDS = 7
MUST_REACH = 0.95  # of the throughput without a dashboard
SHOWN = (*PARTS, "dashboard")
VIEWER = """
import json, os, sys, time, urllib.request
os.nice(19)  # the browser may be on another computer
address, _, token = sys.argv[1].partition("#token=")
place, is_first = 0, True
while True:
    begin = time.monotonic()
    for question in ("overview", f"stream?after={place}"):
        request = urllib.request.Request(f"{address}api/{question}")
        request.add_header("x-parallelz-token", token)
        answer = urllib.request.urlopen(request).read()
    length = int.from_bytes(answer[:4], "little")
    place = json.loads(answer[4 : 4 + length])["next"]
    print(place, flush=True)
    took = 0 if is_first else time.monotonic() - begin
    is_first = False
    time.sleep(min(max(1, 20 * took), 5))  # as pages/app.js
"""


class Turn(NamedTuple):
    """No-ops while the dashboard was open or not."""

    is_open: bool
    tasks_per_s: float
    cpu_us: dict[str, float]  # per task, by `SHOWN`


def main(argv: Sequence[str] | None = None) -> int:
    """Measure, print the result; return 1 if the dashboard costs too much."""
    args = build_parser().parse_args(argv)
    begun = datetime.now(UTC)
    turns: list[Turn] = []
    with (
        tempfile.TemporaryDirectory(prefix="dashboard") as directory,
        Cluster(n=ENGINE_COUNT, profile_dir=directory) as rc,
    ):
        dashboard = rc.dashboard(0, browser=False)
        (process,) = (
            child
            for child in psutil.Process().children()
            if "parallelz.dashboard.process" in child.cmdline()
        )
        assert isinstance(rc.cluster, Cluster)
        assert rc.cluster.controller is not None
        run(rc, args.tasks)  # to warm up
        await_recorded(rc, "sqlite")
        processes = processes_of_one(rc, rc.cluster.controller.pid)
        for number in range(args.rounds):
            for is_open in (True, False) if number % 2 else (False, True):
                url = dashboard.url if is_open else ""
                turns.append(take_turn(rc, processes, process, args.tasks, url))
    print(render(turns, args.tasks))
    if args.json:
        RESULTS_DIR.mkdir(exist_ok=True)
        path = RESULTS_DIR / "dashboard.json"
        entry = {"date": begun.isoformat(timespec="seconds"), "machine": describe_machine()}
        entry |= {"tasks": args.tasks, "turns": [turn._asdict() for turn in turns]}
        path.write_text(json.dumps(entry, indent=1) + "\n")
        print(path)
    return 0 if reached(turns) >= MUST_REACH else 1


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.dashboard", description=__doc__)
    parser.add_argument("--tasks", type=int, default=TASKS_COUNT, help="in each turn")
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--json", action="store_true", help="also write results/")
    return parser


def take_turn(
    rc: Client,
    cluster: Mapping[str, psutil.Process],
    dashboard: psutil.Process,
    tasks_count: int,
    url: str,
) -> Turn:
    """Run no-ops.

    Parameters
    ----------
    cluster, dashboard
        The processes to measure.
    url
        The dashboard to look at meanwhile; "": none.
    """

    def used_s() -> dict[str, float]:
        times = dashboard.cpu_times()
        return {**cpu_s(cluster), "dashboard": times.user + times.system}

    with viewing(url) if url else contextlib.nullcontext():
        before_s = used_s()
        begin_s = time.perf_counter()
        run(rc, tasks_count)
        span_s = time.perf_counter() - begin_s
        await_recorded(rc, "sqlite")
        after_s = used_s()
    cpu_us = {part: (after_s[part] - before_s[part]) / tasks_count * 1e6 for part in SHOWN}
    return Turn(bool(url), tasks_count / span_s, cpu_us)


@contextlib.contextmanager
def viewing(url: str) -> Iterator[None]:
    """Ask for what a browser asks for."""
    command = [sys.executable, "-c", VIEWER, url]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as viewer:
        assert viewer.stdout is not None
        viewer.stdout.readline()  # the first answer has the whole past
        try:
            yield
        finally:
            viewer.kill()


def reached(turns: Sequence[Turn]) -> float:
    """Return which part of the throughput is left with an open dashboard, by CPU time."""
    costs: dict[bool, list[float]] = {True: [], False: []}
    for turn in turns:
        costs[turn.is_open].append(sum(turn.cpu_us.values()))
    # Each round has one of each, which followed each other.
    return statistics.median(
        alone / seen for seen, alone in zip(costs[True], costs[False], strict=True)
    )


def render(turns: Sequence[Turn], tasks_count: int) -> str:
    """Return the medians, and whether they are good enough."""
    rounds = len(turns) // 2
    lines = [
        f"{tasks_count:,} separately submitted no-ops, medians of {rounds} rounds; beside them"
        " the CPU time per task in µs",
        "",
        "dashboard  tasks/s" + "".join(f"{part:>12}" for part in (*SHOWN, "all")),
    ]
    for is_open, name in ((False, "closed"), (True, "open")):
        some = [turn for turn in turns if turn.is_open is is_open]
        rate = statistics.median(turn.tasks_per_s for turn in some)
        used_us = [statistics.median(turn.cpu_us[part] for turn in some) for part in SHOWN]
        cpu = "".join(f"{us:12.1f}" for us in [*used_us, sum(used_us)])
        lines.append(f"{name:<9}{rate:9,.0f}{cpu}")
    verdict = "enough" if reached(turns) >= MUST_REACH else "NOT ENOUGH"
    lines += [
        "",
        f"open: {reached(turns):.0%} of closed; must reach {MUST_REACH:.0%}: {verdict}",
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
