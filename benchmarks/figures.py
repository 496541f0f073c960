"""The figures of one run beside other projects, and the table that shows them."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field

OURS = "parallelz"
ROWS = {
    "start": "start two workers, s",
    "round_trip": "round trip of one task, µs",
    "direct_trip": "the same on a chosen worker, µs",
    "submit": "tasks submitted one by one, per s",
    "submit_own": "the same with a function and objects of the script, per s",
    "map_single": "map with one task for each item, per s",
    "dag": "graph of 1,000 tasks, each after up to 3 others, per s",
    "actor_call": "round trip of a call of an actor, µs",
    "actor_burst": "calls of one actor in a burst, per s",
    "push": "send 32 MiB to both workers, MB/s",
    "pull": "get 32 MiB from each worker, MB/s",
}
"""The title of each row, by the name of its function in `benchmarks.peers.measure`."""


@dataclass
class Cell:
    """What one peer showed in one row: a sample from each round, or why a round has none."""

    samples: list[float] = field(default_factory=list)
    failure: str = ""


Figures = dict[str, dict[str, Cell]]  # by the row's key, then by the peer


def render(figures: Figures, peers: Sequence[str]) -> str:
    """Return a table of medians in Markdown, with a column for each peer, and the failures."""
    lines = [f"| | {' | '.join(peers)} |", "|---|" + "--:|" * len(peers)]
    failures = []
    for key, cells in figures.items():
        samples = [cells[peer].samples for peer in peers]
        medians = [show(statistics.median(each)) if each else "-" for each in samples]
        lines.append(f"| {ROWS[key]} | {' | '.join(medians)} |")
        failures += [
            f"FAILED: {peer}, {key}: {cell.failure}"
            for peer, cell in cells.items()
            if cell.failure
        ]
    return "\n".join([*lines, *failures])


def show(value: float) -> str:
    """Return a number with three digits that count, and commas.

    >>> show(0.04321), show(12.345), show(1234567.8)
    ('0.0432', '12.3', '1,234,568')
    """
    size = abs(value)
    if size >= 100 or value == 0:
        return f"{value:,.0f}"
    digits = 1 if size >= 10 else 2 if size >= 1 else 3 if size >= 0.1 else 4
    return f"{value:.{digits}f}"
