"""Large data on several hosts, beside dask: ``python -m benchmarks.hosts``.

The hosts are network namespaces of this machine, each with a link of 400 Mbit/s, so this needs
root and iproute2. The program and the controller run on the head, and one worker on each other
host. No job sets an option. The table has seconds, and the megabytes on the head's link.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np

ROOT = Path(__file__).parent.parent
SHAPE = ("tbf", "rate", "400mbit", "burst", "512kb", "latency", "50ms")
LENGTH = 5_000_000  # numbers in 40 MB
DASK_PORT = 8786


class Jobs:
    """The same programs for both systems."""

    NAMES = ("chains", "tree", "frames", "one_for_many", "broadcast")

    def __init__(self, system: str, address: str, worker_count: int) -> None:
        self._submit: Callable[..., Any]
        self._to_all: Callable[[object], object]
        if system == "dask":
            import distributed

            client: Any = distributed.Client(address)  # type: ignore[no-untyped-call]
            client.wait_for_workers(worker_count)
            self._submit = lambda f, *args: client.submit(f, *args, pure=False)
            self._to_all = lambda x: distributed.wait(client.scatter(x, broadcast=True))  # type: ignore[no-untyped-call]
        else:
            import parallelz

            rc = parallelz.Client(address)
            rc.wait_for_engines(worker_count)
            self._submit = rc.load_balanced_view().apply_async
            self._to_all = lambda x: rc[:].push({"array": x}, block=True)
        for each in [self._submit(warm_up) for _ in range(2 * worker_count)]:
            each.result()

    def chains(self, first: Callable[[int], object] | None = None) -> object:
        ends = []
        for seed in range(4):
            last = self._submit(first or make, seed)
            for _ in range(3):
                last = self._submit(np.add, last, 1)
            ends.append(self._submit(total, last))
        return [end.result() for end in ends]

    def tree(self) -> object:
        level = [self._submit(make, seed) for seed in range(8)]
        while len(level) > 1:
            pairs = zip(level[::2], level[1::2], strict=True)
            level = [self._submit(np.add, *pair) for pair in pairs]
            del pairs
        return self._submit(total, level.pop()).result()

    def frames(self) -> object:
        return self.chains(make_frame)

    def one_for_many(self) -> object:
        array = self._submit(make, 0)
        results = [self._submit(study, array, index) for index in range(40)]
        del array
        return [each.result() for each in results]

    def broadcast(self) -> object:
        self._to_all(make(0))
        return None


def warm_up() -> None:
    make_frame(0, 4)
    time.sleep(0.3)


def make(seed: int) -> np.ndarray:
    return np.random.default_rng(seed).random(LENGTH)


def make_frame(seed: int, length: int = LENGTH) -> object:
    import pandas as pd

    return pd.DataFrame(np.random.default_rng(seed).random((length // 4, 4)), copy=False)


def total(data: object) -> float:
    return round(float(np.asarray(data)[:1000].sum()), 6)


def study(array: np.ndarray, index: int) -> float:
    time.sleep(0.1)
    return float(array[index])


def moved_mb() -> float:
    lines = Path("/proc/net/dev").read_text().splitlines()
    counts = next(line for line in lines if "eth0" in line).split(":")[1].split()
    return (int(counts[0]) + int(counts[8])) / 1e6


def run_jobs(system: str, address: str, worker_count: int) -> dict[str, list[object]]:
    """Run all jobs on the head; return seconds, megabytes and the result of each."""
    jobs, found = Jobs(system, address, worker_count), {}
    for name in Jobs.NAMES:
        before_mb, began_s = moved_mb(), time.perf_counter()
        value = getattr(jobs, name)()
        found[name] = [time.perf_counter() - began_s, moved_mb() - before_mb, value]
    return found


def measure(system: str, worker_count: int) -> dict[str, list[Any]]:
    """Make the hosts, start a cluster on them, and run the jobs."""
    sys.path.insert(0, str(ROOT / "tests" / "support"))
    hosts: Any = __import__("helpers_hosts")
    names = ["head", *(f"n{number}" for number in range(worker_count))]
    with tempfile.TemporaryDirectory() as path, hosts.network_of(Path(path), names) as network:
        head, *workers = network.hosts
        for host in network.hosts:
            network.slow_down(host, *SHAPE)
        ip = network.address_of(head)
        if system == "dask":
            address = f"tcp://{ip}:{DASK_PORT}"
            head.start_module("dask", "scheduler", "--host", ip, "--no-dashboard")
            for host in workers:
                options = ("--nthreads=1", "--no-dashboard", "--no-nanny")
                host.start_module("dask", "worker", address, *options)
        else:
            hosts.start_controller(head, f"--ip={ip}")
            address = str(hosts.copy_file("client", head, head))
            for host in workers:
                hosts.copy_file("engine", head, host)
                hosts.start_engines(host, 1)
        arguments = ("--on-head", system, address, "--hosts", str(worker_count))
        printed = head.start(sys.executable, "-P", __file__, *arguments).stdout.read()
        if not printed:
            raise RuntimeError(f"{system} has failed:\n{head.log}")
    found: dict[str, list[Any]] = json.loads(printed.splitlines()[-1])
    return found


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.hosts", description=__doc__)
    parser.add_argument("--hosts", type=int, default=4, help="how many workers; default 4")
    parser.add_argument("--no-dask", action="store_true", help="measure only parallelz")
    parser.add_argument("--on-head", nargs=2, help=argparse.SUPPRESS)
    args = parser.parse_args(argv)
    if args.on_head:
        system, address = args.on_head
        print(json.dumps(run_jobs(system, address, args.hosts)))
        return 0
    systems = ["parallelz"] if args.no_dask else ["parallelz", "dask"]
    figures = [measure(system, args.hosts) for system in systems]
    print(f"| job | {' | '.join(systems)} |\n|---|{'--:|' * len(systems)}")
    for name in Jobs.NAMES:
        cells = [f"{each[name][0]:.2f} s, {each[name][1]:.1f} MB" for each in figures]
        print(f"| {name} | {' | '.join(cells)} |")
    return any(figures[0][name][2] != figures[-1][name][2] for name in Jobs.NAMES)


if __name__ == "__main__":
    sys.exit(main())
