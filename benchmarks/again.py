"""``python -m benchmarks.again``: the first and each further map of a notebook or script."""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.parts import save

JOBS = {  # each takes under a second on running workers
    "plain": """
N, items = 2, range(200)
def work(x):
    return sum(i * i for i in range(60_000))
""",
    "forests": """
import numpy as np, pandas as pd
from sklearn.ensemble import RandomForestRegressor
N, items = 2, range(16)
table = pd.DataFrame(np.random.default_rng(0).random((500, 6)))
def work(seed):
    forest = RandomForestRegressor(12, random_state=seed)
    return forest.fit(table.iloc[:, 1:], table[0]).feature_importances_
""",
    "polars": """
import numpy as np, polars as pl
from scipy import stats
N = 2
sold = np.random.default_rng(0).random(60_000)
items = pl.DataFrame({"shop": np.arange(60_000) % 600, "sold": sold}).partition_by("shop")
def work(group):
    return stats.linregress(range(len(group)), group["sold"].to_numpy()).slope
""",
    "eight workers": """
import time
import pandas as pd
N, items = 8, range(80)
def work(x):
    time.sleep(0.05)
    return pd.Series([x, x]).sum()
""",
}
PLACES = {"notebook": ("joblib", "map"), "script": ("joblib", "map", "using")}

_MAP = "parallelz.map(work, items, n=N, progress=False)"
SYSTEMS = {  # the module, the block around all maps, and one map
    "joblib": (
        "joblib",
        "nullcontext()",
        "joblib.Parallel(N)(map(joblib.delayed(work), items))",
    ),
    "map": ("parallelz", "nullcontext()", _MAP),
    "using": ("parallelz", "parallelz.using(n=N)", _MAP),
}
_TIMED = """
import json, pathlib, time, {}
from contextlib import nullcontext
times_s, began_s = [], time.perf_counter()
with {}:
    for _ in range(5):
        assert len({}) == len(items)
        times_s.append(time.perf_counter() - began_s)
        time.sleep({pause_s})
        began_s = time.perf_counter()
pathlib.Path("times.json").write_text(json.dumps(times_s))
"""
READING_S = 2  # between two runs of a cell

Sample = dict[str, float]
"""The seconds of the `first` map, and the median of each `further` one."""

Rows = dict[str, dict[str, list[Sample]]]
"""The rounds in one place, by job and system."""


def measure(job: str, system: str, place: str) -> Sample:
    """Run a map five times in a new kernel or program."""
    pause_s = READING_S if place == "notebook" else 0
    source = JOBS[job] + _TIMED.format(*SYSTEMS[system], pause_s=pause_s)
    with tempfile.TemporaryDirectory() as folder:
        env = os.environ | {"IPYTHONDIR": folder}
        if place == "notebook":
            import nbclient
            from nbformat.v4 import new_code_cell, new_notebook

            notebook = new_notebook(cells=[new_code_cell(source)])
            client = nbclient.NotebookClient(notebook, extra_arguments=["--log-level=ERROR"])
            client.execute(cwd=folder, env=env)
        else:
            Path(folder, "script.py").write_text(source)
            subprocess.run([sys.executable, "script.py"], cwd=folder, env=env, check=True)
        first_s, *others_s = json.loads(Path(folder, "times.json").read_text())
    return {"first": first_s, "further": statistics.median(others_s)}


def compare(job: str, place: str, rounds: int) -> dict[str, list[Sample]]:
    """Run a job on the systems by turns."""
    row: dict[str, list[Sample]] = {system: [] for system in PLACES[place]}
    for _ in range(rounds):
        for system, samples in row.items():
            samples.append(measure(job, system, place))
    return row


def median(samples: Sequence[Sample], which: str) -> float:
    return statistics.median(sample[which] for sample in samples)


def render(place: str, rows: Rows) -> str:
    """Return a table in Markdown."""
    columns = [(which, system) for which in ("first", "further") for system in PLACES[place]]
    lines = [[f"in a {place}, s", *(f"{which}: {system}" for which, system in columns)]]
    lines.append(["---", *["--:"] * len(columns)])
    for job, row in rows.items():
        lines.append([job, *(f"{median(row[system], which):.2f}" for which, system in columns)])
    lines.append(["**relative to joblib, geometric mean**"])
    for which, system in columns:
        ratios = (median(k[system], which) / median(k["joblib"], which) for k in rows.values())
        lines[-1].append(f"**{statistics.geometric_mean(ratios):.2f}**")
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.again")
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=[*JOBS])
    parser.add_argument("--places", nargs="+", choices=PLACES, default=[*PLACES])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--json", nargs="?", const="again", metavar="NAME", help="also write results/NAME.json"
    )
    args = parser.parse_args(argv)
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    begun, figures = datetime.now(UTC), {}
    for place in args.places:
        figures[place] = {job: compare(job, place, args.rounds) for job in args.jobs}
        print(render(place, figures[place]), end="\n\n", flush=True)
    if args.json:
        save(args.json, begun, figures)
    return 0


if __name__ == "__main__":
    sys.exit(main())
