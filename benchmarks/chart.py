"""``python -m benchmarks.chart``: draws the README's chart from ``results/whole.json``."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from matplotlib.figure import Figure

from benchmarks.whole import Cell

RESULTS_DIR = Path(__file__).with_name("results")
PICTURE = Path(__file__).parents[1] / "docs" / "speed.png"

SYSTEMS = {  # with name and colour
    "map": ("parallelz.map", "#0072b2"),
    "multiprocessing": ("multiprocessing, forked", "#999999"),
    "joblib": ("joblib.Parallel", "#e69f00"),
}
SCRIPTS = {
    "fits": "8,000 curve fits",
    "images": "6 maps over\n400 images",
    "lookup": "a large global\ndictionary",
    "imports": "scikit-learn, 16 workers\n(tasks mostly sleep)",
    "uneven": "48 workers\n(tasks only sleep)",
}
BAR_HEIGHT = 0.27  # the scripts are 1 apart


def _entry(name: str) -> dict[str, Any]:
    return json.loads((RESULTS_DIR / f"{name}.json").read_text())


def recorded(name: str) -> dict[str, Any]:
    return _entry(name)["figures"]


def caption() -> str:
    """Return the label of the axis, which says how the figures were measured."""
    entry = _entry("whole")
    count = max(len(row["map"]["samples"]) for row in entry["figures"].values())
    rounds = "single runs" if count == 1 else f"medians of {count} runs"
    cores = entry["machine"]["cores"]
    return f"seconds on {cores} cores; {rounds} with parallelz {entry['version']}"


def main() -> None:
    rows = recorded("whole")
    figure = Figure(figsize=(8, 4.6), layout="constrained")
    axes = figure.subplots()
    for number, (system, (name, colour)) in enumerate(SYSTEMS.items()):
        cells = [Cell(**rows[job][system]) for job in SCRIPTS]
        offset = (number - (len(SYSTEMS) - 1) / 2) * BAR_HEIGHT
        places = [place + offset for place in range(len(cells))]
        times_s = [0 if cell.failure else cell.median("time_s") for cell in cells]
        bars = axes.barh(places, times_s, BAR_HEIGHT, color=colour, label=name)
        texts = [
            f"{name}: {cell.failure}" if cell.failure else f"{time_s:.1f}"
            for cell, time_s in zip(cells, times_s, strict=True)
        ]
        axes.bar_label(bars, texts, padding=3, fontsize=8)
    axes.set_yticks(range(len(SCRIPTS)), SCRIPTS.values())
    axes.invert_yaxis()
    axes.margins(x=0.08)
    axes.set(title="A whole script, from start to exit; shorter is better", xlabel=caption())
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="center right", frameon=False)
    figure.savefig(PICTURE, dpi=110)


if __name__ == "__main__":
    main()
