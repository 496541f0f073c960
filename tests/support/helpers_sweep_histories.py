"""Takes a cached sweep through a history of grids, configs, interrupts and edits."""

import ast
import contextlib
import io
import itertools
import os
import re
import tempfile
import warnings
from pathlib import Path

from helpers_web_service import defined

import parallelz

HISTORY = """
import os, parallelz

def simulate(rate, kind, rep):
    value = (rate, kind, rep, parallelz.rng().random(), 0, CONFIG["model"]["scale"])
    if kind == "a":
        value += ("edition 0",)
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


def check_history(steps, **workers):  # noqa: C901
    """Assert that rows equal those of a fresh run, and that no unchanged cell runs twice.

    Each step has a grid, an event, and the number of cells that run before an interrupt.
    """
    source, word, scale, stored = HISTORY, None, 0, set()

    def run(cells, **options):
        config = {"model": {"scale": scale}}
        f = defined(source, note=calls, CONFIG=config)["simulate"]
        with contextlib.redirect_stderr(io.StringIO()) as said:
            rows = parallelz.sweep(f, cells, seed=1, n=1, progress=False, **workers, **options)
        return rows, said.getvalue()

    def accepted_for(cells):
        """Accept the last edit for these cells, which are all stored; return its word."""
        for offer in re.findall(r"accept='(\w+)'", run(cells, cache=cache, compute=False)[1]):
            run(cells, cache=cache, compute=False, accept=offer)
            return offer
        raise AssertionError("there is no offer")

    with tempfile.TemporaryDirectory() as folder, open(f"{folder}/calls", "a+b") as log:
        cache, calls = Path(folder, "cache"), _Calls(log.fileno())
        for step, (grid, event, count) in enumerate(steps, 1):
            cells = [
                dict(zip(grid, each, strict=True)) for each in itertools.product(*grid.values())
            ]
            wanted = {_name_of(cell) for cell in cells}
            if event == "edit":
                source, stored = re.sub(r"\(\), \d+,", f"(), {step},", source), set()
            elif event == "setting":
                scale, stored = step, set()
            elif event == "harmless edit":
                source = re.sub(r"rep < -?\d+", f"rep < -{step}", source)
                if stored := stored & wanted:
                    word = accepted_for(cells)
            elif event == "edit of a kind":
                source = re.sub(r"edition \d+", f"edition {step}", source)
                if stored := {each for each in stored & wanted if each[1] != "a"}:
                    accepted_for([each for each in cells if _name_of(each) in stored])
            calls.reset(count if event == "interrupt" else -1)
            # An old word stays in the script, except where it would test further cells.
            given = None if event in ("run", "as cells", "interrupt") else word
            try:
                rows, _ = run(cells if event == "as cells" else grid, cache=cache, accept=given)
            except KeyboardInterrupt, parallelz.RemoteError:  # the latter from a fork
                rows = None
            assert stored.isdisjoint(calls.cells)
            assert len({*calls.cells}) == len(calls.cells)
            stored.update(calls.cells)
            calls.reset(-1)
            fresh, _ = run(grid)
            assert rows == (fresh if wanted <= stored else None)
            kept = [row for row in fresh if _name_of(row) in stored]
            assert run(grid, cache=cache, compute=False)[0] == kept
            if kept:
                with warnings.catch_warnings():
                    warnings.filterwarnings("ignore", "the rows lack")  # after an interrupt
                    table = parallelz.Cache(cache).rows(parallelz.Cache(cache).list()[0])
                assert {*map(_name_of, table)} == stored
                assert all(row in table for row in kept)


def _name_of(cell):
    return cell["rate"], cell["kind"], cell["rep"]
