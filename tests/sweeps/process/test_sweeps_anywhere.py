"""A sweep gives the same rows wherever it runs, and they fit the libraries for tables."""

import builtins
import os
import signal
import subprocess
import sys
import warnings
from functools import partial

import pytest
from helpers_kernel import running_kernel
from helpers_sweep_histories import check_history

import parallelz

pytestmark = pytest.mark.process

TIMEOUT_S = 120

STUDY = """
import functools, os, random, re, sys, time, warnings
from typing import NamedTuple
import parallelz

warnings.filterwarnings("ignore", ".* cells failed")

class Outcome(NamedTuple):
    value: float
    draw: float

def growth(size):
    return 1 / size

def simulate(scale, size, rep):
    return Outcome(scale * growth(size), parallelz.rng().random())

def run(**options):
    grid = {"size": [0, 1, 2], "rep": range(2)}
    f = functools.partial(simulate, 3)
    return parallelz.sweep(f, grid, seed=1, n=2, progress=False, return_exceptions=True,
    **options)
"""
MEND = "def growth(size):\n    return 1 / size if size else 0\n"


def run_script(folder, source):
    (folder / "script.py").write_text(source)
    argv = [sys.executable, "script.py"]
    done = subprocess.run(
        argv, cwd=folder, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert done.returncode == 0, done.stderr
    return done


def word_in(text):
    return text.partition("accept=")[2].split()[0]


@pytest.fixture
def on_threads():
    names = {"__name__": "__main__"}
    with warnings.catch_warnings():
        exec(STUDY, names)
        return f"{names['run'](context='threads')}\n"


@pytest.mark.linux(reason="forks")
def test_forks_give_the_rows_of_threads(tmp_path, back_end, on_threads):
    calls = "for options in {}, {'cache': 'cache'}, {'chunksize': 2}: print(run(**options))"
    assert run_script(tmp_path, STUDY + calls).stdout == 3 * on_threads


SMALL = {"rate": [0.5], "kind": ["a", None], "rep": [0, 1]}
LARGE = {"rep": [2, 0, 1], "kind": [(1, 2), "a"], "rate": [0.1, 0.5]}


@pytest.mark.forks
@pytest.mark.linux(reason="forks")
@pytest.mark.parametrize(
    "steps",
    [
        [(SMALL, "run", 0), (LARGE, "as cells", 0), (SMALL, "run", 0)],
        [(LARGE, "interrupt", 5), (SMALL, "interrupt", 1), (LARGE, "harmless edit", 0)],
        [(SMALL, "run", 0), (LARGE, "harmless edit", 0), (SMALL, "edit", 0)],
    ],
    ids=["grown", "interrupted", "edited"],
)
def test_a_history_on_bare_forks_runs_no_cell_twice(steps, no_cluster):
    check_history(steps)


def test_a_block_gives_the_rows_of_threads_and_lends_its_seed_and_cache(lv, tmp_path):
    def draw(size):
        return parallelz.rng().random()

    sweep = partial(parallelz.sweep, draw, {"size": [3, 1]}, progress=False)
    wanted = sweep(seed=1, context="threads")
    with parallelz.using(lv):
        assert sweep(seed=1) == wanted
    with parallelz.using(lv.with_flags(seed=1, cache=tmp_path)):
        assert sweep(compute=False) == []
        assert sweep() == wanted == sweep(compute=False)


def test_a_notebook_gives_the_rows_of_threads_and_accepts_an_edit(tmp_path, on_threads):
    with running_kernel(tmp_path, STUDY) as kernel:
        assert kernel.run("print(run(cache='cache'))").text == on_threads
        word = word_in(kernel.run(f"{MEND}run(cache='cache', compute=False)").text)
        said = kernel.run(f"rows = run(cache='cache', accept={word})").text
        assert "Found 4 of 6 results of simulate in the cache, which has 4 accepted" in said
        assert kernel.run("print(rows == run(context='threads'))").text == "True\n"


def test_only_the_code_of_a_module_may_be_edited(tmp_path):
    def said(model, options, values=(1, 2)):
        (tmp_path / "model.py").write_text(model)
        call = f"parallelz.sweep(model.f, {{'x': {values}}}, cache='cache', n=1, {options})"
        return run_script(tmp_path, f"import model, parallelz\n{call}").stderr

    model = "N = 1\nmemo = {}\ndef f(x):\n    return memo.setdefault(x, N * x)\n"
    said(model, "")
    assert "accept" not in said(model.replace("N = 1", "N = 10"), "compute=False")
    model += "def plot(): ...\n"
    accept = f"accept={word_in(said(model, 'compute=False'))}"
    for _ in range(2):  # although the test fills the memo
        assert "Found 2 of 2 results" in said(model, accept)
    model += "def draw(): ...\n"
    accept = f"accept={word_in(said(model, 'compute=False'))}"
    with pytest.raises(AssertionError, match=r"altered your program: the variable model\.memo"):
        said(model, accept, [1, 2, 3])
    assert "Found 2 of 3 results" in said(model, accept, [1, 2, 3])


@pytest.mark.posix(reason="signals")
def test_after_ctrl_c_a_sweep_says_that_it_resumes(tmp_path):
    source = """
import os, sys, time, parallelz

def simulate(k):
    if k == 2:
        os.write(1, b"waiting\\n")
        time.sleep(100)
    return k

print(parallelz.sweep(simulate, {"k": range(3)}, n=1, cache="cache", compute=len(sys.argv) > 1))
"""
    assert run_script(tmp_path, source).stdout == "[]\n"
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    argv = [sys.executable, "script.py", "compute"]
    with subprocess.Popen(argv, cwd=tmp_path, process_group=0, **pipes) as night:
        try:
            assert night.stdout.readline() == "waiting\n"
        finally:
            os.killpg(night.pid, signal.SIGINT)
        said = night.communicate(timeout=TIMEOUT_S)[1]
    assert "2 results had finished. The cache has stored them" in said
    assert run_script(tmp_path, source).stdout.count("result") == 2


@pytest.mark.forks
@pytest.mark.linux(reason="forks")
def test_a_crash_is_a_failed_row_and_an_error_names_its_cell(back_end):
    def simulate(k):
        return os._exit(1) if k == 1 else 1 / k

    sweep = partial(parallelz.sweep, simulate, n=1, progress=False)
    with pytest.warns(parallelz.CorrectnessWarning, match="2 of 3 cells failed"):
        rows = sweep({"k": range(3)}, return_exceptions=True)
    names = [row["exception"].partition(":")[0] for row in rows]
    assert names == ["ZeroDivisionError", "EngineError", ""]
    for k, kind in (0, ZeroDivisionError), (1, parallelz.EngineError):
        with pytest.raises(kind) as raised:
            sweep({"k": [2, k]})
        assert f"Its cell: k={k}" in raised.value.__notes__
        assert raised.value.results == {0: {"k": 2, "result": 0.5}}


@pytest.mark.forks
@pytest.mark.linux(reason="forks")
def test_each_cell_gets_fresh_copies_of_values_and_constants(back_end):
    def grow(constant, value, rep):
        constant.append(rep)
        value.append(rep)
        return len(constant), len(value)

    grid = {"value": [[0]], "rep": range(3)}
    rows = parallelz.sweep(partial(grow, []), grid, n=1, seed=1, check=1, progress=False)
    assert [row["result"] for row in rows] == [(1, 2)] * 3


def test_rows_go_into_pandas_polars_xarray_and_parquet(tmp_path):
    source = """
import datetime, pandas as pd, parallelz, polars as pl

def simulate(beta, layers, day, rep):
    return {"peak": 1 / (rep - 110) if beta else 0, "beta": beta}

day = datetime.date(2020, 1, 2)
grid = {"beta": [0, 0.5], "layers": [[8, 8]], "day": [day], "rep": range(120)}
rows = parallelz.sweep(simulate, grid, context="threads", return_exceptions=True)
pd.DataFrame(rows).to_parquet("pandas.parquet")
pl.DataFrame(rows).write_parquet("polars.parquet")
for name in "pandas.parquet", "polars.parquet":
    assert pl.read_parquet(name).to_dicts() == [row | {"layers": [8, 8]} for row in rows]
cube = pd.DataFrame(rows).set_index([*grid]).to_xarray()
print(cube.peak.shape, cube.peak.sel(beta=0.5, rep=112).item())
"""
    assert run_script(tmp_path, source).stdout == "(2, 1, 1, 120) 0.5\n"


def test_an_annotation_may_name_what_only_type_checkers_import(rc):
    def double(a) -> OnlyForCheckers:  # noqa: F821
        return 2 * a

    options = {"context": "threads", "n": 1, "progress": False}
    assert parallelz.sweep(double, {"a": [1]}, **options) == [{"a": 1, "result": 2}]
    assert parallelz.map(double, [1], **options) == [2]
    assert rc.load_balanced_view().remote(block=True)(double)(1) == 2


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")
def test_a_frozendict_gives_a_column_for_each_key():
    rows = parallelz.sweep(
        lambda a: builtins.frozendict(b=a), {"a": [1]}, context="threads", progress=False
    )
    assert rows == [{"a": 1, "b": 1}]
