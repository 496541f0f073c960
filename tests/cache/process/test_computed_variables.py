"""A cached result depends on the environment variables whose names its task has computed."""

import os
from pathlib import Path
from unittest import mock

import pytest
from helpers_web_service import defined

import parallelz
from parallelz.parallel_map.bare.choice import SWITCH_VARIABLE

pytestmark = [pytest.mark.process, pytest.mark.forks]

SCRIPT = """
import functools, os, time

def read(name):
    return os.environ.get(name.upper())

memoized = functools.cache(lambda name: read(name))
table = {}

def from_table(name):
    if name not in table:
        table[name] = read(name)
    return table[name]

def after_copy(name):
    os.environ.copy()
    return read(name)

def own_value(name):
    os.environ[name.upper()] = "own"
    return read(name)

def task(item):
    way, name = item.split()[:2]
    if way == "default":
        value = os.environ.setdefault(name.upper(), "usual")
    elif way == "copy":
        value = len({**os.environ}) > 0
    elif way == "secret":
        value = bool(read(name))
    else:
        ways = {"read": read, "memo": memoized, "copied": after_copy, "own": own_value}
        value = ways[way](name)
    return value, time.time_ns()

def with_table(item):
    return from_table(item.split()[1]), time.time_ns()
"""


@pytest.fixture(params=["bare", "cluster", "threads"])
def run(request, tmp_path, monkeypatch):
    """Run the script anew with some variables; return the values, and the items that ran."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(SWITCH_VARIABLE, "1" if request.param == "cluster" else "")
    context, seen = "threads" if request.param == "threads" else None, set()

    def run(items, function="task", **variables):
        with mock.patch.dict(os.environ, variables):
            task = defined(SCRIPT)[function]
            results = parallelz.map(
                task, items, n=1, context=context, progress=False, cache="c"
            )
        ran = [item for item, each in zip(items, results, strict=True) if each not in seen]
        seen.update(results)
        return [value for value, _ in results], ran

    return run


def test_a_new_value_repeats_just_the_items_that_depend_on_it(run):
    readers = ["read rate", "memo rate", "memo rate again", "copied rate"]
    defaults = ["default mode", "default mode again"]
    others = ["read other", "copy all", "own size", "read slurm_job_id", "secret db_password"]
    items, fixed = [*readers, *defaults, *others], {"DB_PASSWORD": "old"}
    assert run(items, RATE="1", **fixed)[0][:6] == ["1"] * 4 + ["usual"] * 2
    assert run(items, RATE="1", SIZE="9", SLURM_JOB_ID="5", DB_PASSWORD="new")[1] == []
    values, ran = run(items, RATE="7", MODE="fast", **fixed)
    assert (values[:6], ran) == (["7"] * 4 + ["fast"] * 2, [*readers, *defaults])


@pytest.mark.filterwarnings("ignore:tasks of with_table change the global variable")
def test_a_dict_of_tasks_passes_its_variables_on(run):
    items = ["first rate", "second rate"]
    for rate in "17":
        assert run(items, "with_table", RATE=rate) == ([rate, rate], items)


def test_a_missing_or_empty_secret_counts(run):
    items = ["secret a_token", "secret b_token"]
    assert run(items, B_TOKEN="")[0] == [False, False]
    assert run(items, A_TOKEN="a", B_TOKEN="b")[0] == [True, True]


def test_a_variable_that_a_module_reads_at_its_import_counts_for_all_items(
    back_end, tmp_path, monkeypatch
):
    monkeypatch.syspath_prepend(tmp_path)
    Path(tmp_path, "late_rate.py").write_text("import os\nRATE = os.environ['rate'.upper()]")
    task = defined("def task(_):\n    import late_rate\n    return late_rate.RATE")["task"]
    for rate in "17":
        monkeypatch.setenv("RATE", rate)
        assert (
            parallelz.map(task, [0, 1], n=1, progress=False, cache=tmp_path / "c") == [rate] * 2
        )
