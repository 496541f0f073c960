"""``python -m benchmarks.trainings``: a sweep of small trainings with torch, on the CPU.

Each system runs it as the first map of a new program. With the fake driver of the tests, that
program has started CUDA, so it cannot be forked. The trainings still run on the CPU.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.parts import save

FAKE_CUDA = Path(__file__).parents[1] / "tests" / "support" / "fake_cuda.py"
PLACES = {
    "on forks": "",
    "with the fake driver": """
import os, fake_cuda
variables = fake_cuda.install(pathlib.Path.cwd())
del variables["PYTHONPATH"]  # only the driver: torch is to compute on the CPU
os.environ.update(variables)
fake_cuda.driver()
""",
}
SYSTEMS = {  # the import, and the sweep
    "loop": ("", "[train(**cell) for cell in cells]"),
    "joblib": (
        "import joblib",
        "joblib.Parallel(N)(joblib.delayed(train)(**k) for k in cells)",
    ),
    "sweep": (
        "import parallelz",
        "[row['result'] for row in parallelz.sweep(train, grid, n=N, progress=False)]",
    ),
}
_SCRIPT = """
import json, pathlib, time
import torch
from torch import nn
{imports}
{place}
N = 2
x = torch.randn(512, 16, generator=torch.Generator().manual_seed(0))
y = x[:, :1].sin() * x[:, 1:2]

def train(rate, rep):
    torch.manual_seed(rep)
    model = nn.Sequential(nn.Linear(16, 64), nn.Tanh(), nn.Linear(64, 1))
    optimizer = torch.optim.Adam(model.parameters(), rate)
    for _ in range({steps}):
        optimizer.zero_grad()
        loss = (model(x) - y).square().mean()
        loss.backward()
        optimizer.step()
    return loss.item()

grid = {{"rate": [0.001, 0.003], "rep": range({count} // 2)}}
cells = [{{"rate": rate, "rep": rep}} for rate in grid["rate"] for rep in grid["rep"]]
began_s = time.perf_counter()
losses = {sweep}
pathlib.Path("outcome.json").write_text(json.dumps([time.perf_counter() - began_s, losses]))
"""

Row = dict[str, list[float]]
"""The seconds of each round, by system."""


def measure(system: str, place: str, count: int, steps: int) -> tuple[float, list[float]]:
    """Return the seconds and the losses of the sweep in a new program."""
    imports, sweep = SYSTEMS[system]
    source = _SCRIPT.format(
        imports=imports, place=PLACES[place], steps=steps, count=count, sweep=sweep
    )
    with tempfile.TemporaryDirectory() as folder:
        env = os.environ | {"IPYTHONDIR": folder, "CUDA_VISIBLE_DEVICES": ""}
        if system != "sweep":
            env["OMP_NUM_THREADS"] = "1"
        FAKE_CUDA.copy_into(folder)
        Path(folder, "script.py").write_text(source)
        subprocess.run([sys.executable, "script.py"], cwd=folder, env=env, check=True)
        took_s, losses = json.loads(Path(folder, "outcome.json").read_text())
    return took_s, losses


def compare(place: str, count: int, steps: int, rounds: int) -> Row:
    """Run the systems by turns; raise RuntimeError if their results differ."""
    row: Row = {system: [] for system in SYSTEMS}
    expected: list[float] = []
    for _ in range(rounds):
        for system, times_s in row.items():
            took_s, losses = measure(system, place, count, steps)
            expected = expected or losses
            pairs = zip(losses, expected, strict=True)
            if not all(math.isclose(*pair, rel_tol=1e-3) for pair in pairs):
                raise RuntimeError(f"{system} has other results than the loop")
            times_s.append(took_s)
    return row


def render(rows: dict[str, Row]) -> str:
    """Return a table in Markdown."""
    lines = [["seconds", *SYSTEMS, "sweep / joblib"], ["---", *["--:"] * (len(SYSTEMS) + 1)]]
    for place, row in rows.items():
        medians = {system: statistics.median(times_s) for system, times_s in row.items()}
        figures = [*medians.values(), medians["sweep"] / medians["joblib"]]
        lines.append([place, *(f"{each:.2f}" for each in figures)])
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.trainings")
    parser.add_argument("--places", nargs="+", choices=PLACES, default=[*PLACES])
    parser.add_argument("--count", type=int, default=40, help="of trainings; an even number")
    parser.add_argument("--steps", type=int, default=100, help="of each training")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--json",
        nargs="?",
        const="trainings",
        metavar="NAME",
        help="also write results/NAME.json",
    )
    args = parser.parse_args(argv)
    if min(args.rounds, args.steps, args.count) < 1 or args.count % 2:
        parser.error("all numbers must be at least 1, and --count must be even")
    begun = datetime.now(UTC)
    rows = {k: compare(k, args.count, args.steps, args.rounds) for k in args.places}
    print(render(rows))
    if args.json:
        save(args.json, begun, rows)
    return 0


if __name__ == "__main__":
    sys.exit(main())
