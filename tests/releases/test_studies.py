"""Results stay readable without their code, whichever release and Python have stored them."""

from __future__ import annotations

import dataclasses
import datetime
import json
import os
import shutil
import subprocess
import sys
import warnings

import pytest
from helpers_releases import HERE, copy_private_tree

import parallelz

STUDIES = sorted(file.parent for file in HERE.glob("*/study/study.json"))
WITHOUT_ITEMS = sorted(
    file.parent
    for file in HERE.glob("*/sweep/cache")
    if not (file.parents[1] / "study").exists()
)
ITEMS = [1.5, "text", datetime.date(2027, 1, 8), "a/b", (1, None), None]


def run_study(directory, *arguments, python=sys.executable):
    script = shutil.copy(HERE / "release_study.py", directory)
    subprocess.run([python, script, *arguments], cwd=directory, check=True, timeout=120)
    os.remove(script)
    return json.loads((directory / "study.json").read_text())


def tables_in(directory):
    cache = parallelz.Cache(directory / "cache")
    return {each.function: (each, cache.rows(each)) for each in cache.list()}


def assert_is_readable(directory, python):
    with warnings.catch_warnings(action="error"):
        tables = tables_in(directory)
    entry, rows = tables["fit"]
    assert entry.made_with == f"Python {python}, seed 1"
    assert [*rows[0]] == ["size", "method", "shift", "used", "interval", "model"]
    assert [(k["size"], k["method"], k["shift"], k["used"].name) for k in rows] == [
        (20, "quick", 0, "FAST"),
        (20, "slow", 0, "EXACT"),
        (10, "quick", 0, "FAST"),
        (10, "slow", 0, "EXACT"),
        (5, "fast", 1, "FAST"),
    ]
    last = rows[-1]
    assert (last["interval"].low, last["interval"].high, last["model"].weights) == (1, 15, [5])
    assert [row["item"] for row in tables["describe"][1]] == ITEMS


@pytest.mark.process
@pytest.mark.parametrize("study", [None, *STUDIES], ids=lambda k: k.parent.name if k else "now")
def test_a_study_has_its_items_and_classes_and_its_cells_are_accepted_in_a_larger_grid(
    study, tmp_path
):
    if study is None:
        then = run_study(tmp_path)
    else:
        copy_private_tree(study / "cache", tmp_path / "cache")
        then = json.loads((study / "study.json").read_text())
    assert_is_readable(tmp_path, then["python"])
    assert run_study(tmp_path, "larger")["count"] == then["count"]


@pytest.mark.process
def test_a_sweep_and_a_saved_map_of_an_older_python_are_read_without_their_code(tmp_path):
    if not (python := os.environ.get("PARALLELZ_OLDER_PYTHON")):
        pytest.skip("needs Python 3.14")
    then = run_study(tmp_path, "save", python=python)
    assert not then["python"].startswith("{}.{}.".format(*sys.version_info))
    assert_is_readable(tmp_path, then["python"])

    first, second = parallelz.load("fits")
    assert type(first) is type(second)
    assert [each.name for each in dataclasses.fields(first)] == ["used", "interval", "model"]
    assert repr(second) == (
        "Fit(used=<Method.FAST: 'fast'>, interval=Interval(low=0, high=6),"
        " model=Model(weights=[2]))"
    )
    with pytest.raises(AttributeError, match="define Model in this program"):
        first.model.predict()


@pytest.mark.parametrize("sweep", WITHOUT_ITEMS, ids=lambda path: path.parent.name)
def test_a_cache_without_items_gives_its_results_and_one_warning_for_each_table(
    sweep, tmp_path
):
    copy_private_tree(sweep / "cache", tmp_path / "cache")
    with pytest.warns(parallelz.CorrectnessWarning, match="compute=False") as told:
        tables = tables_in(tmp_path)
    assert len(told) == len(tables)
    entry, rows = tables["own_class"]
    assert (
        entry.made_with == "Python " + json.loads((sweep / "sweep.json").read_text())["python"]
    )
    assert sorted(rows, key=repr) == [{"weights": ["µ", None] * 2}, {"weights": [1, 1]}]
    assert {"result": [8.5, "2.5"]} in tables["plain"][1]


@pytest.mark.process
@pytest.mark.parametrize("release", ["0.2.0", "0.11.0", "0.12.0", "0.12.0-py3.15"])
def test_a_saved_map_is_read_without_its_classes(release, tmp_path):
    copy_private_tree(HERE / release / "saved", tmp_path / "ipython")
    script = "import parallelz; k = parallelz.load('again')[0]; print(k.mode.name, k.total)"
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True
    )
    assert done.stdout == "FAST 4200\n"
