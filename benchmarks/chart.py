"""``python -m benchmarks.chart``: draws the README's chart from the result files."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from benchmarks.again import median

RESULTS_DIR = Path(__file__).with_name("results")
PICTURE = Path(__file__).parents[1] / "docs" / "speed.png"

SYSTEMS = {  # with name and colour
    "map": ("parallelz.map", "#0072b2"),
    "joblib": ("joblib.Parallel", "#e69f00"),
    "multiprocessing": ("multiprocessing, forked", "#999999"),
    "dask": ("dask", "#cc79a7"),
}
WAYS = {  # to map over a graph, with name and colour
    "loop": ("plain loop", "#444444"),
    "map": ("map", SYSTEMS["map"][1]),
    "map, copy=False": ("map, copy=False", SYSTEMS["map"][1]),
    "joblib": ("joblib", SYSTEMS["joblib"][1]),
    "multiprocessing": ("multiprocessing", SYSTEMS["multiprocessing"][1]),
}
SCRIPTS = {
    "fits": "8,000 curve fits",
    "images": "6 maps over\n400 images",
    "lookup": "a large global\ndictionary",
    "imports": "scikit-learn, 16 workers\n(tasks mostly sleep)",
    "uneven": "48 workers\n(tasks only sleep)",
}
CELLS = {
    "plain": "plain Python",
    "forests": "scikit-learn",
    "polars": "polars and scipy",
    "eight workers": "pandas, 8 workers\n(tasks mostly sleep)",
}
LOOPS = {
    "evolution": "an optimiser,\n50 maps",
    "ensemble": "a sampler,\n101 maps",
    "bootstrap": "a bootstrap,\n50 maps",
}
LOOP_SYSTEMS = {  # with name and colour
    "map": SYSTEMS["map"],
    "joblib": SYSTEMS["joblib"],
    "new Pool": ("multiprocessing, a Pool for each map", SYSTEMS["multiprocessing"][1]),
    "kept Pool": ("multiprocessing, one Pool", "#cccccc"),
    "loop": WAYS["loop"],
}

Bars = dict[str, dict[str, float | str]]
"""By job and system: the seconds, or why there are none."""


def recorded(name: str) -> dict[str, Any]:
    return json.loads((RESULTS_DIR / f"{name}.json").read_text())["figures"]


def _whole_scripts() -> Bars:
    rows = recorded("whole")
    return {
        title: {
            system: rows[job][system]["failure"]
            or median(rows[job][system]["samples"], "time_s")
            for system in SYSTEMS
        }
        for job, title in SCRIPTS.items()
    }


def _repeated_cells() -> Bars:
    rows = recorded("again")["notebook"]
    return {
        title: {system: median(rows[job][system], "further") for system in ("map", "joblib")}
        for job, title in CELLS.items()
    }


def _maps_in_loops() -> Bars:
    rows = recorded("loops")
    return {
        title: {system: median(rows[job][system], "time_s") for system in LOOP_SYSTEMS}
        for job, title in LOOPS.items()
    }


def _draw(axes: Axes, title: str, bars: Bars, digits: int) -> None:
    systems = [*next(iter(bars.values()))]
    height = min(0.2, 0.85 / len(systems))
    for number, system in enumerate(systems):
        cells = [row[system] for row in bars.values()]
        offset = (number - (len(systems) - 1) / 2) * height
        name, colour = (SYSTEMS | LOOP_SYSTEMS)[system]
        drawn = axes.barh(
            [place + offset for place in range(len(cells))],
            [0 if isinstance(cell, str) else cell for cell in cells],
            height,
            color=colour,
            label=name,
        )
        texts = [f"{name}: {k}" if isinstance(k, str) else f"{k:.{digits}f}" for k in cells]
        axes.bar_label(drawn, texts, padding=3, fontsize=8)
    axes.set_yticks(range(len(bars)), bars)
    _finish(axes, title)


def _finish(axes: Axes, title: str) -> None:
    axes.invert_yaxis()
    axes.margins(x=0.12)
    axes.set(title=title, xlabel="seconds on two cores; shorter is better")
    axes.spines[["top", "right"]].set_visible(False)


def _draw_graph_job(axes: Axes) -> None:
    row = recorded("arguments")["graph"]
    names, colours = zip(*WAYS.values(), strict=True)
    times_s = [median(row[way]["samples"], "call_s") for way in WAYS]
    axes.bar_label(axes.barh(names, times_s, color=colours), fmt="%.1f", padding=3, fontsize=8)
    _finish(axes, "A graph in a partial")


def main() -> None:
    figure = Figure(figsize=(10, 8.8), layout="constrained")
    panels = figure.subplot_mosaic("AB;AC;DD", width_ratios=(3, 2), height_ratios=(2, 1, 2))
    _draw(panels["D"], "Short maps in a loop", _maps_in_loops(), digits=1)
    panels["D"].margins(x=0.6)  # room for the legend
    panels["D"].legend(loc="upper right", fontsize=8, frameon=False)
    left, right = panels["A"], panels["B"]
    _draw_graph_job(panels["C"])
    _draw(left, "A whole script, from start to exit", _whole_scripts(), digits=1)
    _draw(right, "A notebook's cell, run again", _repeated_cells(), digits=2)
    handles, names = left.get_legend_handles_labels()
    figure.legend(handles, names, loc="outside upper center", ncols=len(names), frameon=False)
    figure.savefig(PICTURE, dpi=110)


if __name__ == "__main__":
    main()
