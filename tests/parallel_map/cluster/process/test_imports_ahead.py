"""Idle engines of the kept cluster import the parts of libraries that the last map needed."""

import os
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.process, pytest.mark.slow]

PRELUDE = """
import os, sys, numpy, parallelz
from parallelz.parallel_map.cluster.providers import kept_cluster

kept_cluster.is_interactive = lambda: True

kept_cluster.PAUSE_S = 0  # each map follows a pause

def run(function, item=None):
    return parallelz.map(function, [item], progress=False, context="spawn")[0]
"""

DRAWING = """
import matplotlib

def draw(backend):
    found = [name for name in ("figure", "pyplot") if f"matplotlib.{name}" in sys.modules]
    import matplotlib
    if backend:
        matplotlib.use(backend)
        matplotlib.rcParams["lines.linewidth"] = 7
    import matplotlib.pyplot as plt
    width = plt.plot([0, 1])[0].get_linewidth() if backend else plt.rcParams["lines.linewidth"]
    return found, matplotlib.get_backend(), width

def has_figures(_):
    return "matplotlib.figure" in sys.modules

assert run(draw, "svg") == ([], "svg", 7)
assert run(draw, "pdf") == (["figure"], "pdf", 7)
matplotlib.rcParams["lines.linewidth"] = 3
assert run(draw) == (["figure"], "module://matplotlib_inline.backend_inline", 3)
assert [run(has_figures), run(has_figures)] == [True, False]
"""

SOLVER = """
import os
DEVICE = os.environ.get("SOLVER_DEVICE")
os.environ["FLAGS"] = os.environ.get("FLAGS", "") + " -fast"  # as polars does
"""

ANY_LIBRARY = """
import warnings, solver

def look(_):
    return "solver" in sys.modules

def solve(device):
    was_imported = "solver" in sys.modules
    if device:
        os.environ["SOLVER_DEVICE"] = device
    import solver, unknown_to_the_program
    return was_imported, solver.DEVICE

assert [run(solve, "cpu"), run(solve, "gpu")] == [(False, "cpu"), (False, "gpu")]
assert [run(solve), run(solve)] == [(False, None), (True, None)]
assert run(lambda _: "unknown_to_the_program" in sys.modules) is False
with warnings.catch_warnings(record=True) as caught:
    assert run(solve, "cpu") == (True, None)  # as in the plain loop
assert "SOLVER_DEVICE" in str(caught[0].message)

run(solve)
kept_cluster.PAUSE_S = 1e9  # in a loop, only the same function gets the library early
assert [run(look), run(solve), run(look)] == [True, (False, None), False]
"""

ONE_MORE_IMPORT = """
from parallelz.system.processes.forks import FORKS_SAFELY

def cluster_after_a_map():
    run(abs, 1)
    return kept_cluster.keeper._idle.own

first = cluster_after_a_map()
assert "numpy.polynomial" not in sys.modules
import numpy.polynomial
assert cluster_after_a_map() is first

kept_cluster.PAUSE_S, kept_cluster.LOOP_COUNT_MIN = 1e9, 2
assert cluster_after_a_map() is first
second = cluster_after_a_map()  # its fork server has the new part
assert (second is not first) == FORKS_SAFELY
assert cluster_after_a_map() is second
"""

SWITCHES = """
import sklearn

def search(width):
    found = "sklearn.model_selection" in sys.modules, "matplotlib" in sys.modules
    import sklearn.model_selection
    is_enabled = "HalvingGridSearchCV" in vars(sklearn.model_selection)
    import sklearn.experimental.enable_halving_search_cv
    with open("style", "w") as file:
        file.write(f"lines.linewidth: {width}")
    os.environ["MATPLOTLIBRC"] = "style"
    import matplotlib.figure
    return *found, is_enabled, matplotlib.rcParams["lines.linewidth"]

assert run(search, 4) == (False, False, False, 4)
assert run(search, 5) == (True, False, False, 5)
"""


@pytest.mark.parametrize(
    ("source", "library"),
    [
        (DRAWING, "matplotlib_inline"),
        (SWITCHES, "sklearn"),
        (ANY_LIBRARY, "numpy"),
        (ONE_MORE_IMPORT, "numpy"),
    ],
    ids=["drawing", "switches", "any library", "one more import"],
)
def test_parts_are_imported_ahead_and_change_no_result(source, library, tmp_path):
    pytest.importorskip("matplotlib")
    pytest.importorskip(library)
    (tmp_path / "script.py").write_text(PRELUDE + source)
    (installed := tmp_path / "site-packages").mkdir()
    (installed / "solver.py").write_text(SOLVER)
    (installed / "unknown_to_the_program.py").touch()
    path = filter(None, [str(installed), os.environ.get("PYTHONPATH")])
    env = os.environ | {"IPYTHONDIR": str(tmp_path), "PYTHONPATH": os.pathsep.join(path)}
    subprocess.run([sys.executable, "script.py"], cwd=tmp_path, env=env, check=True)
