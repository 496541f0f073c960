"""``ipclusterz demo``: analyses Python's standard library in parallel, and prints a report.

It runs the three steps below, checks the results of each, and always stops what it started. Its
cache and its cluster's profile are temporary. It leaves two files in the output directory: a
picture and the database. The report goes to stdout; progress bars go to stderr, and only to a
terminal.
"""

from __future__ import annotations

import argparse
import math
import os
import platform
import shutil
import sqlite3
import sys
import time
import warnings
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tqdm import tqdm

import parallelz
from parallelz import settings
from parallelz.cli import common
from parallelz.cli.demo_work import (
    FileCounts,
    NodeSize,
    count_file,
    library_files,
    library_root,
    sample_error,
    trap_of,
)
from parallelz.client.client import Client
from parallelz.client.interop.dag import plot_dag, submit_graph, validate_graph
from parallelz.client.results.async_result import AsyncResult
from parallelz.cluster import Cluster
from parallelz.errors import ParallelzError
from parallelz.settings import MAP_OPTIONS_VARIABLE
from parallelz.system.processes.own_process import quoted_for_user

OUTPUT_DIR = "parallelz-demo"
PROFILE = "profile"  # of our own, in a temporary directory
NEEDED = ("numpy", "networkx", "matplotlib")
SAMPLE_SIZES = range(20, 420, 20)
FATAL_CELL = {"size": 260, "rep": 1}
COUNTED = ("definitions", "names", "lines")

Row = dict[str, Any]


class DemoError(ParallelzError):
    """Raised if ``ipclusterz demo`` gets a wrong result, or lacks a package that it needs."""


def demo(args: argparse.Namespace) -> int:
    """Run ``ipclusterz demo``, which shows parallelz at work on Python's standard library."""
    common.end_on_signals()
    os.environ.pop(MAP_OPTIONS_VARIABLE, None)  # a demo must not submit jobs
    try:
        check_needed()
        output_dir = Path(args.output or OUTPUT_DIR)
        output_dir.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(prefix="parallelz-demo-") as own_dir:
            try:
                _run_steps(args.n, args.files, Path(own_dir), output_dir)
            except ParallelzError, TimeoutError:
                _keep_logs(Path(own_dir) / PROFILE, output_dir)
                raise
            finally:
                common.ignore_signals()
    except KeyboardInterrupt:
        print(
            "\nipclusterz demo: interrupted; everything that it started has ended",
            file=sys.stderr,
        )
        return common.INTERRUPTED
    return common.DONE


def check_needed() -> None:
    """Raise DemoError if numpy, networkx or matplotlib is missing, which the demo needs."""
    missing = [name for name in NEEDED if find_spec(name) is None]
    if missing:
        names = ", ".join(missing)
        raise DemoError(f"the demo needs {names}: pip install {' '.join(missing)}")


def _run_steps(n: int, file_count: int | None, own_dir: Path, output_dir: Path) -> None:
    root = library_root()
    files = library_files(root)
    files = files[:: math.ceil(len(files) / (file_count or len(files)))]  # of all sizes
    print(f"parallelz {version('parallelz')} analyses the standard library of your Python")
    print()
    _say("workers", f"{n} on {parallelz.cores()} cores")
    # Reading all of it once also warms the disk cache for the later steps.
    size = sum(len((root / file).read_bytes()) for file in files)
    origin = f"Python {platform.python_version()}, in {root}"
    _say("input", f"{len(files):,} files, {size / 1e6:.1f} MB, {origin}")
    counts = map_files(n, root, files)
    resume_sweep(n, counts, own_dir)
    _title("3. Graph: on a Cluster, compile all modules, each after those that it imports")
    _code(
        "with parallelz.Cluster() as rc: submit_graph(rc.load_balanced_view(), imports, jobs)"
    )
    (build_dir := own_dir / "build").mkdir()
    with Cluster(n=n, profile_dir=own_dir / PROFILE) as rc:
        try:
            run_graph(rc, counts, root, build_dir, output_dir)
        finally:
            common.ignore_signals()
    _keep_database(own_dir / PROFILE, output_dir)
    print()
    print("Now try it on a loop of your own: results = parallelz.map(function, items)")


def map_files(n: int, root: Path, files: Sequence[str]) -> list[FileCounts]:
    """Run the demo's first step: parse `files` on `n` workers, and again in a plain loop.

    The paths are relative to `root`.
    """
    _title("1. Map: parse all files")
    _code("counts = parallelz.map(count_file, roots, files)")
    roots = [str(root)] * len(files)
    started_s = time.perf_counter()
    counts = parallelz.map(count_file, roots, files, n=n, progress=sys.stderr.isatty())
    parallel_s = time.perf_counter() - started_s
    started_s = time.perf_counter()
    shown = tqdm(files, desc="plain loop", unit="file", disable=not sys.stderr.isatty())
    expected = [count_file(str(root), file) for file in shown]
    serial_s = time.perf_counter() - started_s
    totals = {name: sum(getattr(each, name) for each in counts) for name in COUNTED}
    _say("found", ", ".join(f"{total:,} {name}" for name, total in totals.items()))
    _say("plain loop", f"{serial_s:.2f} s")
    _say("map", f"{parallel_s:.2f} s with its start, {serial_s / parallel_s:.2f} times as fast")
    _check("the results equal those of the loop", counts == expected)
    return counts


def resume_sweep(n: int, counts: Sequence[FileCounts], own_dir: Path) -> None:
    """Run the demo's second step: a cached sweep survives a killed worker, and then grows."""
    _title("2. Sweep: how well do random samples of the files estimate their mean length?")
    _code('parallelz.sweep(sample_error, {"size": sizes, "rep": range(2)}, seed=1, cache=True)')
    traps = str(own_dir / "trap")
    trap_of(traps, **FATAL_CELL).touch()
    work = partial(sample_error, [each.lines for each in counts], traps)
    sweep = partial(parallelz.sweep, work, seed=1, progress=False)
    grid, cache = {"size": SAMPLE_SIZES, "rep": range(2)}, own_dir / "cache"

    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "1 of .* cells failed")  # the report says so
        first = sweep(grid, n=n, cache=cache, return_exceptions=True)
    lost = [_cell_of(row) for row in first if row["exception"]]
    _say("first run", f"a worker was killed in one of {len(first)} cells")
    _check("only that cell was lost", lost == [FATAL_CELL])

    second = sweep(grid, n=n, cache=cache)
    _check("a second run computes only that cell", _computed(second, first) == lost)

    grid["rep"] = range(3)
    third = sweep(grid, n=n, cache=cache)
    new = [_cell_of(row) for row in third if row["rep"] == 2]
    _check(
        f"one more replicate costs only its {len(new)} cells", _computed(third, second) == new
    )

    ends = (
        f"{row['lines']:.1f} lines with {row['size']} files" for row in (third[0], third[-1])
    )
    _say("typical error", ", ".join(ends))
    errors, alone = ([row["lines"] for row in rows] for rows in (third, sweep(grid, n=1)))
    _check("one worker without the cache gives exactly the same numbers", alone == errors)


def _cell_of(row: Row) -> Row:
    return {"size": row["size"], "rep": row["rep"]}


def _computed(rows: Sequence[Row], earlier: Sequence[Row]) -> list[Row]:
    """Return the cells of those `rows` that have not come from the cache."""
    stamps = {row["stamp"] for row in earlier}
    return [_cell_of(row) for row in rows if row["stamp"] not in stamps]


def run_graph(
    rc: Client, counts: Sequence[FileCounts], root: Path, build_dir: Path, output_dir: Path
) -> None:
    """Run the demo's third step: compile the standard library as a graph of dependent tasks."""
    import networkx

    from parallelz.cli.demo_graph import check_sizes, graph_jobs, import_graph

    graph = import_graph(counts)
    view = rc.load_balanced_view()
    started_s = time.perf_counter()
    results = submit_graph(view, graph, graph_jobs(graph, str(root), str(build_dir)))
    everything = AsyncResult.join(*results.values())
    _watch(everything)
    everything.get()
    wall_s = time.perf_counter() - started_s
    sizes: dict[str, NodeSize] = {node: result.get() for node, result in results.items()}
    check_sizes(graph, sizes)
    validate_graph(graph, results)
    picture = output_dir / "imports.png"
    plot_dag(graph, results, picture)
    chain = len(networkx.dag_longest_path(graph))
    edge_count = graph.number_of_edges()
    _say("tasks", f"{len(graph):,}, with {edge_count:,} dependencies")
    _say("longest chain", f"{chain} tasks that must run one after the other")
    _say("time", f"{wall_s:.2f} s, for tasks of {everything.serial_time:.2f} s in all")
    largest = max(sizes, key=lambda node: sizes[node].needed)
    _say(
        "most imports", f"{largest} needs {sizes[largest].needed / 1e6:.1f} MB of compiled code"
    )
    _say("check", "no task started too early, and all sizes are right")
    _say("picture", str(picture))


def _keep_logs(profile_dir: Path, output_dir: Path) -> None:
    logs, kept = settings.log_dir(profile_dir), output_dir / "log"
    if logs.exists():
        shutil.copytree(logs, kept, dirs_exist_ok=True)
        print(f"\nThe logs of this run are in {kept}", file=sys.stderr)


def _keep_database(profile_dir: Path, output_dir: Path) -> None:
    kept = output_dir / "history.sqlite"
    kept.unlink(missing_ok=True)
    source = settings.database_file(profile_dir, "")
    # Not as a file: part of it may still be in its write-ahead log.
    with closing(sqlite3.connect(source)) as old, closing(sqlite3.connect(kept)) as new:
        old.backup(new)
    _say("database", f"{kept}, {kept.stat().st_size / 1e6:.1f} MB; to query it, run")
    sql = "SELECT name, count(*), sum(completed - started) FROM tasks GROUP BY name"
    print(f"     $ {sql_command(kept, sql)}")


def sql_command(path: Path, sql: str) -> str:
    """Return a shell command that prints the result of `sql` on the SQLite file `path`."""
    if shutil.which("sqlite3"):
        return f'sqlite3 {quoted_for_user(str(path))} "{sql}"'
    return (
        f'{Path(sys.executable).name} -c "import sqlite3;'
        f" print(*sqlite3.connect('{path.as_posix()}').execute('{sql}'), sep='\\n')\""
    )


# -- the report ---------------------------------------------------------------------------


def _title(text: str) -> None:
    print(f"\n{text}", flush=True)


def _code(text: str) -> None:
    print(f"   >>> {text}", flush=True)


def _say(name: str, text: str) -> None:
    print(f"   {name:<18}{text}", flush=True)


def _check(claim: str, is_true: object) -> None:
    if not is_true:
        raise DemoError(f"this check has failed: {claim}")
    _say("check", claim)


def _watch(result: AsyncResult) -> None:
    if sys.stderr.isatty():
        result.wait_interactive()
    else:
        result.wait()
