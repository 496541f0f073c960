"""``python -m benchmarks.whole``: whole scripts, from the start of Python to its exit."""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from pathlib import Path

import psutil

from benchmarks.figures import show
from benchmarks.install import DEFAULT_VENVS, python_of
from benchmarks.machine import environment, offline_ray
from benchmarks.parts import save
from benchmarks.scripts.systems import SYSTEMS

SCRIPTS_DIR = Path(__file__).with_name("scripts")
JOBS = {
    "fits": "8,000 curve fits",
    "images": "6 maps over 400 images",
    "lookup": "a global dictionary of a million entries",
    "imports": "pandas and scikit-learn on 16 workers",
    "uneven": "uneven tasks on 48 workers",
}
BASELINES = ("multiprocessing", "joblib")
OF_PARALLELZ = ("Cluster", "Pool", "map")
QUANTITIES = {
    "time_s": "seconds",
    "cpu_s": "CPU seconds",
    "memory_mb": "peak of memory, MB",
    "written_mb": "written to disk, MB",
    "history_mb": "peak of the history's files, MB",
}
SAMPLE_PERIOD_S = 0.02

Sample = dict[str, float]  # has the `QUANTITIES`


@dataclass
class Cell:
    """The rounds of one job on one system, or what the tables show instead."""

    samples: list[Sample] = field(default_factory=list)
    failure: str = ""

    def median(self, quantity: str) -> float:
        return statistics.median(sample[quantity] for sample in self.samples)


Row = dict[str, Cell]  # by system


def _counters() -> Sample:
    cpu, disks = psutil.cpu_times(), psutil.disk_io_counters()
    return {
        "time_s": time.perf_counter(),
        "cpu_s": cpu.user + cpu.nice + cpu.system,
        "written_mb": disks.write_bytes / 1e6 if disks else float("nan"),
    }


def _memory_mb() -> float:
    """Return the machine's private and shared memory, where pages of forks count once."""
    sizes_kib = dict(
        line.split()[:2] for line in Path("/proc/meminfo").read_text().splitlines()
    )
    return (int(sizes_kib["AnonPages:"]) + int(sizes_kib["Shmem:"])) * 1024 / 1e6


def _history_mb(directory: str) -> float:
    nbytes = 0
    for path in Path(directory, "profile_default").glob("*.sqlite*"):
        with contextlib.suppress(FileNotFoundError):
            nbytes += path.stat().st_size
    return nbytes / 1e6


def _kill_if_running(process: subprocess.Popen[str]) -> None:
    if process.poll() is None:
        script = psutil.Process(process.pid)
        for each in [script, *script.children(recursive=True)]:
            with contextlib.suppress(psutil.NoSuchProcess):
                each.kill()
        process.wait()


def measure(
    script: Path,
    system: str,
    timeout_s: float,
    arguments: Sequence[str] = (),
    *,
    is_parallelz: bool,
) -> tuple[Sample, str]:
    """Run a script with an empty profile; return what it has used, and what it has printed."""
    python = python_of(DEFAULT_VENVS, "ray") if system == "Ray" else sys.executable
    command = [str(python), str(script), *arguments, system]
    with (
        tempfile.TemporaryDirectory() as directory,
        tempfile.TemporaryFile("w+") as output,
        tempfile.TemporaryFile("w+") as errors,
    ):
        env = environment(is_parallelz=is_parallelz) | {"IPYTHONDIR": directory}
        env |= offline_ray(directory) if system == "Ray" else {}
        os.sync()  # so that no script waits for the writes of an earlier one
        memory_mb, history_mb, before = [_memory_mb()], 0.0, _counters()
        process = subprocess.Popen(
            command, cwd=directory, env=env, stdout=output, stderr=errors, text=True
        )
        try:
            while process.poll() is None:
                if time.perf_counter() - before["time_s"] > timeout_s:
                    raise subprocess.TimeoutExpired(command, timeout_s)
                memory_mb.append(_memory_mb())
                history_mb = max(history_mb, _history_mb(directory))
                time.sleep(SAMPLE_PERIOD_S)
        finally:
            _kill_if_running(process)
        sample = {key: value - before[key] for key, value in _counters().items()}
        sample |= {"memory_mb": max(memory_mb) - memory_mb[0], "history_mb": history_mb}
        output.seek(0)
        errors.seek(0)
        if process.returncode:
            raise subprocess.CalledProcessError(
                process.returncode, command, None, errors.read()
            )
        return sample, output.read()


def _results_in(printed: str) -> list[str]:
    """Return a script's own lines. Ray warns on stdout if it has more workers than cores."""
    return [line for line in printed.splitlines() if "(raylet)" not in line]


def compare(script: Path, systems: Sequence[str], rounds: int, timeout_s: float) -> Row:
    """Run a script on the systems by turns. A system that fails gets no further round."""
    row = {system: Cell() for system in systems}
    expected: list[str] | None = None
    for _ in range(rounds):
        for system, cell in row.items():
            if cell.failure:
                continue
            try:
                sample, printed = measure(
                    script, system, timeout_s, is_parallelz=system in OF_PARALLELZ
                )
            except subprocess.TimeoutExpired:
                cell.failure = f"over {timeout_s:g} s"
            except subprocess.CalledProcessError as error:
                cell.failure = "failed"
                print(error.stderr, file=sys.stderr)
            else:
                cell.samples.append(sample)
                results = _results_in(printed)
                expected = results if expected is None else expected
                if results != expected:
                    cell.failure = "other results"
                    print(f"{system} printed {results}, not {expected}", file=sys.stderr)
            outcome = cell.failure or f"{cell.samples[-1]['time_s']:.2f} s"
            print(f"{script.stem}, {system}: {outcome}", file=sys.stderr)
    return row


def _ratios(row: Row) -> dict[str, float]:
    """Return the times relative to the faster baseline; none if no baseline has finished."""
    times_s = {
        system: cell.median("time_s") for system, cell in row.items() if not cell.failure
    }
    best_s = min((times_s[system] for system in BASELINES if system in times_s), default=None)
    return {system: time_s / best_s for system, time_s in times_s.items()} if best_s else {}


def table(title: str, systems: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    head, *body = (f"| {' | '.join(cells)} |" for cells in [[title, *systems], *lines])
    return "\n".join([head, "|---|" + "--:|" * len(systems), *body])


def _table_of_ratios(rows: dict[str, Row], systems: Sequence[str]) -> str:
    ratios = {job: _ratios(row) for job, row in rows.items()}
    columns = [[*(JOBS[job] for job in rows), "**geometric mean**"]]
    for system in systems:
        own = {job: each[system] for job, each in ratios.items() if system in each}
        cells = [
            f"{own[job]:.1f}" if job in own else row[system].failure or "-"
            for job, row in rows.items()
        ]
        is_whole = len(own) == len(rows)  # or the mean would lack the worst job
        mean = f"**{statistics.geometric_mean(own.values()):.1f}**" if is_whole else "-"
        columns.append([*cells, mean])
    title = "time, relative to the faster of multiprocessing and joblib"
    return table(title, systems, zip(*columns, strict=True))


def render(rows: dict[str, Row]) -> str:
    """Return tables in Markdown: the relative times, and the medians of each quantity."""
    systems = [*next(iter(rows.values()))]
    tables = [_table_of_ratios(rows, systems)]
    for quantity, title in QUANTITIES.items():
        shown = "{:,.0f}".format if quantity.endswith("_mb") else show
        lines = [
            [
                JOBS[job],
                *(cell.failure or shown(cell.median(quantity)) for cell in row.values()),
            ]
            for job, row in rows.items()
        ]
        tables.append(table(title, systems, lines))
    return "\n\n".join(tables)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.whole")
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=[*JOBS])
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=[*SYSTEMS])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--timeout", type=float, default=120, help="seconds for one script")
    parser.add_argument("--json", action="store_true", help="also write results/whole.json")
    args = parser.parse_args(argv)
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    begun = datetime.now(UTC)
    rows = {
        job: compare(SCRIPTS_DIR / f"{job}.py", args.systems, args.rounds, args.timeout)
        for job in args.jobs
    }
    print(render(rows))
    if args.json:
        figures = {job: {key: asdict(row[key]) for key in row} for job, row in rows.items()}
        save("whole", begun, figures)
    return 0


if __name__ == "__main__":
    sys.exit(main())
