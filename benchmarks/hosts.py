"""Large data on several hosts, beside dask: ``python -m benchmarks.hosts``.

The hosts are network namespaces of this machine, each with a link of 400 Mbit/s, so this needs
root and iproute2. The program and the controller run on the head, and one worker on each other
host. Only the pipeline and the shuffle set an option, ``keep=True``. The table has seconds, the
megabytes on the head's link, and by how many the memory of all hosts together grew at most.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import json
import shutil
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path
from typing import Any

import numpy as np
import psutil

ROOT = Path(__file__).parent.parent
SHAPE = ("tbf", "rate", "400mbit", "burst", "512kb", "latency", "50ms")
LENGTH = 5_000_000  # numbers in 40 MB
DASK_PORT = 8786
PART_LENGTH = 1_000_000  # numbers in 8 MB
TABLE_PARTS, TABLE_ROWS = 16, 390_625  # rows of 32 bytes in each part: 200 MB in all
FAN_IN = 4  # of dask's tree of sums, as in `reduce`
SAMPLE_PERIOD_S = 0.05


class Jobs:
    """The same programs for both systems."""

    NAMES = ("chains", "tree", "frames", "one_for_many", "broadcast", "pipeline", "shuffle")

    def __init__(self, system: str, address: str, worker_count: int, part_count: int) -> None:
        self._part_count = part_count
        self._kept: Any = None  # a view with keep=True; None: this is dask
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
            self._kept = rc.load_balanced_view(keep=True)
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

    def pipeline(self) -> object:
        numbers = range(self._part_count)
        if (lv := self._kept) is not None:
            summed = lv.reduce(
                np.add, lv.map_async(transform, lv.map_async(load, numbers)), block=False
            )
            return lv.apply_sync(total, summed)
        level = [self._lazy(transform, self._lazy(load, number)) for number in numbers]
        while len(level) > 1:
            groups = (level[start : start + FAN_IN] for start in range(0, len(level), FAN_IN))
            level = [self._lazy(functools.reduce, np.add, group) for group in groups]
        return self._lazy(total, level[0]).compute()

    def shuffle(self) -> object:
        call = self._lazy if self._kept is None else self._kept.apply_async
        numbers = range(TABLE_PARTS)
        rows = []
        for number in numbers:
            part = call(make_table, number)
            rows.append([call(piece, part, key) for key in numbers])
        sizes = call(
            list, [call(len, call(join, list(each))) for each in zip(*rows, strict=True)]
        )
        del part, rows
        return sizes.compute() if self._kept is None else sizes.get()

    def _lazy(self, function: Callable[..., object], *args: object) -> Any:  # noqa: ANN401
        """Add a call to a graph, because dask orders its tasks best if it gets all at once."""
        dask: Any = __import__("dask")
        return dask.delayed(function, pure=False)(*args)


def warm_up() -> None:
    make_frame(0, 4)
    time.sleep(0.3)


def make(seed: int) -> np.ndarray:
    return np.random.default_rng(seed).random(LENGTH)


def make_frame(seed: int, length: int = LENGTH) -> object:
    import pandas as pd

    return pd.DataFrame(np.random.default_rng(seed).random((length // 4, 4)), copy=False)


def load(number: int) -> np.ndarray:
    return np.random.default_rng(number).random(PART_LENGTH)


def transform(part: np.ndarray) -> np.ndarray:
    return np.floor(part * 100)  # type: ignore[no-any-return]  # sums are exact in any order


def make_table(seed: int) -> object:
    import pandas as pd

    return pd.DataFrame(np.random.default_rng(seed).integers(2**40, size=(TABLE_ROWS, 4)))


def piece(table: Any, key: int) -> object:  # noqa: ANN401
    return table[table[0] % TABLE_PARTS == key].reset_index(drop=True)


def join(pieces: list[Any]) -> object:
    import pandas as pd

    return pd.concat(pieces, ignore_index=True)


def total(data: object) -> float:
    return round(float(np.asarray(data)[:1000].sum()), 6)


def study(array: np.ndarray, index: int) -> float:
    time.sleep(0.1)
    return float(array[index])


def moved_mb() -> float:
    lines = Path("/proc/net/dev").read_text().splitlines()
    counts = next(line for line in lines if "eth0" in line).split(":")[1].split()
    return (int(counts[0]) + int(counts[8])) / 1e6


def run_jobs(
    system: str, address: str, args: argparse.Namespace
) -> dict[str, dict[str, object]]:
    """Run the jobs on the head; return the times, megabytes and the result of each."""
    jobs, found = Jobs(system, address, args.hosts, args.parts), {}
    for name in args.jobs:
        time.sleep(3)  # until the last job's memory is freed, or this job would reuse it unseen
        before_mb, began_s = moved_mb(), time.monotonic()
        value = getattr(jobs, name)()
        seconds, head_mb = time.monotonic() - began_s, moved_mb() - before_mb
        found[name] = {
            "began_s": began_s,
            "seconds": seconds,
            "head_mb": head_mb,
            "value": value,
        }
    return found


@contextlib.contextmanager
def sampled_memory(pids: Sequence[int]) -> Iterator[list[tuple[float, float]]]:
    """Yield a list that gets times and megabytes: private memory and files of these hosts."""
    samples: list[tuple[float, float]] = []
    done = threading.Event()
    folders = [f"/proc/{pid}/root/{name}" for pid in pids for name in ("dev/shm", "mnt")]

    def watch() -> None:
        processes: list[psutil.Process] = []
        while not done.wait(SAMPLE_PERIOD_S):
            if len(samples) % 20 == 0:
                processes = psutil.Process().children(recursive=True)
            nbytes = sum(shutil.disk_usage(folder).used for folder in folders)
            for process in processes:
                with contextlib.suppress(psutil.Error):
                    info = process.memory_info()
                    nbytes += info.rss - info.shared
            samples.append((time.monotonic(), nbytes / 1e6))

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield samples
    finally:
        done.set()
        thread.join()


def measure(system: str, args: argparse.Namespace) -> dict[str, dict[str, Any]]:
    """Make the hosts, start a cluster on them, and run the jobs."""
    sys.path.insert(0, str(ROOT / "tests" / "support"))
    hosts: Any = __import__("helpers_hosts")
    names = ["head", *(f"n{number}" for number in range(args.hosts))]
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
        arguments = ["--on-head", system, address, f"--hosts={args.hosts}"]
        arguments += [f"--parts={args.parts}", "--jobs", *args.jobs]
        with sampled_memory([host.pid for host in network.hosts]) as samples:
            printed = head.start(sys.executable, "-P", __file__, *arguments).stdout.read()
        if not printed:
            raise RuntimeError(f"{system} has failed:\n{head.log}")
    found: dict[str, dict[str, Any]] = json.loads(printed.splitlines()[-1])
    for job in found.values():
        began_s = job.pop("began_s")
        before = [mb for at_s, mb in samples if at_s <= began_s][-1]
        during = (mb for at_s, mb in samples if 0 <= at_s - began_s <= job["seconds"])
        job["peak_mb"] = max(during, default=before) - before
    return found


def medians(rounds: Sequence[dict[str, dict[str, Any]]]) -> dict[str, dict[str, Any]]:
    """Return the median figures of each job, the seconds of each round, and the last result."""
    found = {}
    for name, last in rounds[-1].items():
        found[name] = last | {"each_seconds": [each[name]["seconds"] for each in rounds]}
        for key in ("seconds", "head_mb", "peak_mb"):
            found[name][key] = statistics.median(each[name][key] for each in rounds)
    return found


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.hosts", description=__doc__)
    parser.add_argument("--hosts", type=int, default=4, help="how many workers; default 4")
    parser.add_argument("--no-dask", action="store_true", help="measure only parallelz")
    parser.add_argument("--parts", type=int, default=500, help="of the pipeline; default 500")
    parser.add_argument("--jobs", nargs="+", choices=Jobs.NAMES, default=Jobs.NAMES)
    parser.add_argument("--rounds", type=int, default=3, help="by turns; default 3")
    parser.add_argument("--json", type=Path, help="write the figures to this file")
    parser.add_argument("--on-head", nargs=2, help=argparse.SUPPRESS)
    args = parser.parse_args(argv)
    if args.on_head:
        system, address = args.on_head
        print(json.dumps(run_jobs(system, address, args)))
        return 0
    systems = ["parallelz"] if args.no_dask else ["parallelz", "dask"]
    rounds = [[measure(system, args) for system in systems] for _ in range(args.rounds)]
    figures = [medians(each) for each in zip(*rounds, strict=True)]
    print(f"| job | {' | '.join(systems)} |\n|---|{'--:|' * len(systems)}")
    for name in args.jobs:
        cell = "{seconds:.2f} s, {head_mb:.1f} MB, peak {peak_mb:.0f} MB"
        print(f"| {name} | {' | '.join(cell.format(**each[name]) for each in figures)} |")
    if args.json:
        from benchmarks.machine import describe_machine

        report = {
            "date": datetime.now(UTC).isoformat(timespec="seconds"),
            "version": version("parallelz"),
            "machine": describe_machine(),
            "hosts": args.hosts,
            "parts": args.parts,
            "figures": dict(zip(systems, figures, strict=True)),
        }
        args.json.write_text(json.dumps(report, indent=1) + "\n")
    return any(figures[0][name]["value"] != figures[-1][name]["value"] for name in args.jobs)


if __name__ == "__main__":
    sys.exit(main())
