"""Takes a cached sweep through a history of grids, interrupts and edits."""

import ast
import contextlib
import io
import itertools
import os
import re
import tempfile
from pathlib import Path

from helpers_web_service import defined

import parallelz

HISTORY = """
import os, parallelz

def simulate(rate, kind, rep):
    value = (rate, kind, rep, parallelz.rng().random(), 0)
    if rep < 0:  # an edit that changes no result puts another number here
        value = None
    note(rate, kind, rep)
    return {"value": value}
"""


class _Calls:
    """Records the cells that run, also in forks; interrupts once `limit` of them have."""

    def __init__(self, descriptor):
        self.descriptor, self.limit = descriptor, -1

    def __cache_key__(self):
        return 0

    def __call__(self, *cell):
        if len(self.cells) == self.limit:
            raise KeyboardInterrupt
        os.write(self.descriptor, f"{cell},".encode())

    @property
    def cells(self):
        os.lseek(self.descriptor, 0, os.SEEK_SET)
        return ast.literal_eval(f"[{os.read(self.descriptor, 100_000).decode()}]")

    def reset(self, limit):
        os.ftruncate(self.descriptor, 0)
        self.limit = limit


def check_history(steps, **workers):
    """Assert that rows equal those of a fresh run, and that no unchanged cell runs twice.

    Each step has a grid, an event, and the number of cells that run before an interrupt.
    """
    source, word, stored = HISTORY, None, set()

    def run(grid, **options):
        f = defined(source, note=calls)["simulate"]
        with contextlib.redirect_stderr(io.StringIO()) as said:
            rows = parallelz.sweep(f, grid, seed=1, n=1, progress=False, **workers, **options)
        return rows, said.getvalue()

    with tempfile.TemporaryDirectory() as folder, open(f"{folder}/calls", "a+b") as log:
        cache, calls = Path(folder, "cache"), _Calls(log.fileno())
        for step, (grid, event, count) in enumerate(steps, 1):
            cells = [
                dict(zip(grid, each, strict=True)) for each in itertools.product(*grid.values())
            ]
            wanted = {(cell["rate"], cell["kind"], cell["rep"]) for cell in cells}
            if event == "edit":  # the word of the last one stays in the script
                source, stored = re.sub(r"\(\), \d+\)", f"(), {step})", source), set()
            elif event == "harmless edit":
                source = re.sub(r"rep < -?\d+", f"rep < -{step}", source)
                if wanted & stored:
                    word = re.search(
                        r"accept='(\w+)'", run(grid, cache=cache, compute=False)[1]
                    )[1]
                    run(grid, cache=cache, compute=False, accept=word)
                else:
                    stored = set()
            calls.reset(count if event == "interrupt" else -1)
            try:
                rows, _ = run(cells if event == "as cells" else grid, cache=cache, accept=word)
            except KeyboardInterrupt, parallelz.RemoteError:  # the latter from a fork
                rows = None
            assert stored.isdisjoint(calls.cells)
            assert len({*calls.cells}) == len(calls.cells)
            stored.update(calls.cells)
            calls.reset(-1)
            fresh, _ = run(grid)
            assert rows == (fresh if wanted <= stored else None)
            kept = [row for row in fresh if row["value"][:3] in stored]
            assert run(grid, cache=cache, compute=False)[0] == kept
