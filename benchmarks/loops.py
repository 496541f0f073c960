"""``python -m benchmarks.loops``: programs that call a short map 50 to 100 times."""

from __future__ import annotations

import argparse
import json
import math
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.again import median
from benchmarks.machine import environment
from benchmarks.parts import save
from benchmarks.whole import table

JOBS = {  # each has `main(run)`, which maps with `run` and returns a number
    "evolution": """
import numpy as np
from scipy.integrate import odeint
from scipy.optimize import differential_evolution

t = np.linspace(0, 25, 100)

def course(p):  # of prey and predators
    def change(y, _):
        return y[0] * (p[0] - p[1] * y[1]), y[1] * (p[2] * y[0] - p[3])
    return odeint(change, (10, 5), t)

seen = course((1.1, 0.4, 0.1, 0.4))

def misfit(p):
    return float(((course(p) - seen) ** 2).sum())

def main(run):
    bounds = [(0.8, 1.5), (0.2, 0.6), (0.05, 0.2), (0.2, 0.6)]
    return differential_evolution(
        misfit, bounds, popsize=5, maxiter=49, tol=0, polish=False, seed=1,
        updating="deferred", workers=run,
    ).fun
""",
    "ensemble": """
import numpy as np

rng = np.random.default_rng(0)
t = np.sort(rng.uniform(0, 100, 100_000))
y = 2 * np.sin(0.7 * t + 0.3) + rng.normal(0, 1, len(t))

def log_probability(p):
    return -0.5 * float(((y - p[0] * np.sin(p[1] * t + p[2])) ** 2).sum())

def main(run):
    walkers = np.array([2, 0.7, 0.3]) + rng.normal(0, 1e-3, (32, 3))
    logs = np.array(run(log_probability, list(walkers)))
    for step in range(100):  # half of the walkers make a stretch move
        moving, resting = np.arange(step % 2, 32, 2), np.arange(1 - step % 2, 32, 2)
        z, partners = (rng.random(16) + 1) ** 2 / 2, walkers[rng.choice(resting, 16)]
        proposals = partners + z[:, None] * (walkers[moving] - partners)
        new = np.array(run(log_probability, list(proposals)))
        taken = np.log(rng.random(16)) < 2 * np.log(z) + new - logs[moving]
        walkers[moving[taken]], logs[moving[taken]] = proposals[taken], new[taken]
    return walkers.sum()
""",
    "bootstrap": """
from functools import partial
import numpy as np, pandas as pd
from sklearn.linear_model import LinearRegression

rng, count = np.random.default_rng(0), 20_000
table = pd.DataFrame(
    {"site": np.arange(count) % 50, "dose": rng.random(count), "age": rng.random(count)}
)
table["effect"] = 3 * table.dose + rng.normal(0, 1, count)

def slope(group, seed):
    sample = group.sample(frac=1, replace=True, random_state=seed)
    causes, effect = sample[["dose", "age"]].to_numpy(), sample["effect"].to_numpy()
    return LinearRegression().fit(causes, effect).coef_[0]

def main(run):
    groups = (group for _, group in table.groupby("site"))
    return sum(np.percentile(run(partial(slope, each), range(60)), 97.5) for each in groups)
""",
}
SYSTEMS = {
    "loop": """
result = main(lambda f, items: [f(x) for x in items])
""",
    "joblib": """
from joblib import Parallel, delayed
result = main(lambda f, items: Parallel(2)(delayed(f)(x) for x in items))
""",
    "new Pool": """
import multiprocessing
def run(f, items):
    with multiprocessing.get_context("fork").Pool(2) as pool:
        return pool.map(f, items)
result = main(run)
""",
    "kept Pool": """
import multiprocessing
with multiprocessing.get_context("fork").Pool(2) as pool:
    result = main(pool.map)
""",
    "map": """
import parallelz
result = main(lambda f, items: parallelz.map(f, items, n=2, progress=False))
""",
    "using": """
import parallelz
with parallelz.using(n=2):
    result = main(lambda f, items: parallelz.map(f, items, progress=False))
""",
}
_TIMED = """
import json, time
began_s = time.perf_counter()
{}
print(json.dumps([time.perf_counter() - began_s, float(result)]))
"""

Row = dict[str, list[dict[str, float]]]
"""The rounds of a job by system, each with its `time_s`."""


def measure(job: str, system: str) -> tuple[float, float]:
    """Run a job in a new program; return its seconds and its result."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "script.py").write_text(JOBS[job] + _TIMED.format(SYSTEMS[system]))
        env = environment(is_parallelz=system in ("map", "using")) | {"IPYTHONDIR": folder}
        printed = subprocess.check_output([sys.executable, "script.py"], cwd=folder, env=env)
    time_s, result = json.loads(printed)
    return time_s, result


def compare(job: str, systems: Sequence[str], rounds: int) -> Row:
    """Run a job on the systems by turns. All must give the same result."""
    row: Row = {system: [] for system in systems}
    results = []
    for system in [*systems] * rounds:
        time_s, result = measure(job, system)
        results.append(result)
        if not math.isclose(result, results[0], rel_tol=1e-6):
            raise RuntimeError(f"{system} gives another result for the job {job}")
        row[system].append({"time_s": time_s})
    return row


def render(rows: dict[str, Row]) -> str:
    """Return a table in Markdown."""
    systems = [*next(iter(rows.values()))]
    times_s = {job: [median(row[k], "time_s") for k in systems] for job, row in rows.items()}
    lines = [[job, *(f"{each:.2f}" for each in row)] for job, row in times_s.items()]
    means = [statistics.geometric_mean(each) for each in zip(*times_s.values(), strict=True)]
    title = f"**relative to {systems[0]}, geometric mean**"
    lines.append([title, *(f"**{each / means[0]:.2f}**" for each in means)])
    return table("seconds", systems, lines)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.loops")
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=[*JOBS])
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=[*SYSTEMS])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", action="store_true", help="also write results/loops.json")
    args = parser.parse_args(argv)
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    begun = datetime.now(UTC)
    rows = {job: compare(job, args.systems, args.rounds) for job in args.jobs}
    print(render(rows))
    if args.json:
        save("loops", begun, rows)
    return 0


if __name__ == "__main__":
    sys.exit(main())
