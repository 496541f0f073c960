"""``python -m benchmarks.forms``: scripts with `imap` or the cache, beside loop and peers."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import asdict
from datetime import UTC, datetime

from benchmarks.figures import show
from benchmarks.parts import save
from benchmarks.scripts.forms import JOBS, SYSTEMS
from benchmarks.whole import SCRIPTS_DIR, Cell, Row, Sample, measure, table

QUANTITIES = {"time_s": "seconds", "cpu_s": "CPU seconds", "memory_mb": "peak of memory, MB"}


def compare(job: str, rounds: int, timeout_s: float) -> Row:
    """Run a job in the loop, on its peers and on parallelz, by turns."""
    peers, totals = JOBS[job][2], set[str]()
    row = {system: Cell() for system in ["loop", *peers, "parallelz"]}
    with tempfile.TemporaryDirectory() as folder:

        def run(system: str) -> tuple[Sample, str]:
            script, is_ours = SCRIPTS_DIR / "forms.py", system == "parallelz"
            return measure(script, system, timeout_s, [job, folder], is_parallelz=is_ours)

        run("prepare")
        for system in [*peers, "parallelz"] if job == "hit" else ():
            run(system)  # which fills its cache
        for system in [*row] * rounds:
            sample, total = run(system)
            row[system].samples.append(sample)
            totals.add(total)
            if len(totals) > 1:
                raise RuntimeError(f"{system} gives other results for the job {job}")
    return row


def render(rows: dict[str, Row]) -> str:
    """Return a table in Markdown for each quantity, with the ratio to the best peer."""
    tables = []
    for quantity, title in QUANTITIES.items():
        lines = []
        for job, row in rows.items():
            medians = {system: cell.median(quantity) for system, cell in row.items()}
            best = min(medians[peer] for peer in JOBS[job][2])
            cells = [show(medians[each]) if each in medians else "-" for each in SYSTEMS]
            ratio = f"{medians['parallelz'] / best:.1f}" if best else "-"
            lines.append([JOBS[job][1], *cells, ratio])
        tables.append(table(title, [*SYSTEMS, "parallelz / best peer"], lines))
    return "\n\n".join(tables)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.forms")
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=[*JOBS])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--timeout", type=float, default=120, help="seconds for one script")
    parser.add_argument("--json", action="store_true", help="also write results/forms.json")
    args = parser.parse_args(argv)
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    begun = datetime.now(UTC)
    rows = {job: compare(job, args.rounds, args.timeout) for job in args.jobs}
    print(render(rows))
    if args.json:
        figures = {job: {key: asdict(row[key]) for key in row} for job, row in rows.items()}
        save("forms", begun, figures)
    return 0


if __name__ == "__main__":
    sys.exit(main())
