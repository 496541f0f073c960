"""Engines that join later are set up like the others, or the user is told."""

from __future__ import annotations

import contextlib
import os
import sys
import time
import warnings

import numpy as np
import psutil
import pytest
from helpers_gate import wait_at

from parallelz import Cluster, CompositeError, EngineError, ImpossibleDependency

pytestmark = pytest.mark.process

TIMEOUT_S = 60

SCRIPT = """
import os

scale = 1
options = {"offset": 0}
cache = None

def set_scale(value):
    global scale
    scale = value

def set_all(**values):
    globals().update(values)

def set_offset(value):
    options["offset"] = value

def scaled(x):
    return scale * x

def shifted(x):
    return options["offset"] + x

def cached():
    global cache
    cache = cache or 7
    return cache

def log(name, path):
    from helpers_gate import append
    append(path, name + os.linesep)

def fail_if(path):
    if os.path.exists(path):
        raise OSError("no licence")

def total():
    return float(table.sum())
"""


@pytest.fixture
def main(monkeypatch):
    """Return ``__main__``, with the functions and variables of a script."""
    module = sys.modules["__main__"]
    before = dict(vars(module))
    exec(SCRIPT, vars(module))
    yield module
    vars(module).clear()
    vars(module).update(before)


@pytest.fixture
def own(cluster):
    """Return a client of the shared cluster that has no initializers yet."""
    cluster.clear()
    with cluster.cluster.connect_client_sync() as rc:
        yield rc


@pytest.fixture
def fresh(tmp_path):
    """Return the client of a cluster whose engines the test may replace."""
    with Cluster(2, profile_dir=tmp_path / "p", store="none") as rc:
        yield rc


def replace_engine(rc):
    """End the last engine; return the id of its replacement."""
    old = rc.ids
    with contextlib.suppress(EngineError):
        rc[old[-1]].apply_sync(os._exit, 1)
    deadline = time.monotonic() + TIMEOUT_S
    while not set(rc.ids) - set(old):
        assert time.monotonic() < deadline
        rc.connection.wait(lambda: False, 0.01)
    return rc.ids[-1]


def test_a_new_engine_gets_initializers_and_values_once_and_in_order(fresh, main, tmp_path):
    log, table = tmp_path / "log", np.ones(200_000)
    fresh.add_initializer(main.set_scale, value=10)
    fresh.add_initializer(main.set_offset, 5)
    fresh.add_initializer(main.log, "first", log)
    fresh[:].push({"table": table * 5}, persist=True, block=True)
    fresh[:].push({"table": table}, persist=True, block=True)
    fresh.add_initializer(main.log, "second", log)
    table[:] = 0
    assert log.read_text().split() == ["first", "first", "second", "second"]
    log.write_text("")

    new = fresh.load_balanced_view(replace_engine(fresh))
    assert new.map_sync(main.scaled, [1, 2, 3]) == [10, 20, 30]
    assert fresh[:].apply_sync(main.shifted, 1) == [6, 6]
    assert new.apply_sync(main.total) == 200_000
    assert list(new.executor.map(main.scaled, [4])) == [40]
    assert fresh[:].apply_sync(main.total) == [200_000] * 2
    assert log.read_text().split() == ["first", "second"]
    assert len(fresh.connection.initializers.entries) == 5  # without the replaced table


def test_what_an_initializer_has_changed_in_place_outlives_redefinitions(own, main):
    own.add_initializer(main.set_offset, 5)
    for number in (1, 2):
        exec(f"def work():\n    options['n'] = {number}\n    return options", vars(main))
        assert own[0].apply_sync(main.work) == {"offset": 5, "n": number}


def test_values_for_some_engines_leave_the_others_alone(own):
    for engine in own:
        engine.push({"rank": engine.targets}, persist=True, block=True)
    assert own[:]["rank"] == own.ids


def test_clearing_ends_persistent_values_and_repeats_initializers(own, main):
    own.add_initializer(main.set_scale, 10)
    own[:].push({"kept": 1}, persist=True)
    assert own[:].apply_sync(main.scaled, 1) == [10, 10]
    own.clear(own.ids[0])
    assert own[:]["kept"] == [1, 1]
    own[:].clear(block=False)
    assert own[:].apply_sync(main.scaled, 1) == [10, 10]
    with pytest.raises(NameError, match="kept"):
        own[0]["kept"]


def test_an_initializer_that_fails_everywhere_is_not_added(own, main, tmp_path):
    with pytest.raises(CompositeError) as caught:
        own.add_initializer(main.fail_if, tmp_path)
    assert caught.group_contains(OSError, match="no licence")
    assert "was not added" in caught.value.__notes__[-1]
    assert own[:].apply_sync(abs, -1) == [1, 1]


@pytest.mark.usefixtures("notices_are_warnings")
def test_an_engine_whose_initializer_fails_runs_no_tasks_of_that_client(fresh, main, tmp_path):
    broken, gate = tmp_path / "broken", tmp_path / "gate"
    fresh.add_initializer(main.fail_if, broken)
    broken.touch()
    good, bad = fresh.ids[0], replace_engine(fresh)
    held = fresh[good].apply_async(wait_at, gate)
    with pytest.warns(UserWarning, match=f"engine {bad} runs no tasks.*fail_if.*no licence"):  # noqa: PT031
        result = fresh.load_balanced_view().map_async(abs, range(5))
        with pytest.raises(ImpossibleDependency, match="no licence"):
            fresh.load_balanced_view(bad).apply_sync(abs, -1)
        gate.touch()
        assert result.get(TIMEOUT_S) == [0, 1, 2, 3, 4]
    assert held.wait(TIMEOUT_S)
    assert set(result.engine_id) == {good}
    with pytest.raises(Exception, match="fail_if raised OSError: no licence"):
        fresh[bad].apply_sync(abs, -1)
    with fresh.cluster.connect_client_sync() as other:
        assert other[:].apply_sync(abs, -1) == [1, 1]

    broken.unlink()
    fresh.clear(bad)
    assert fresh[bad].apply_sync(abs, -1) == 1


@pytest.mark.filterwarnings("ignore:the controller has not answered", "ignore:tasks wait")
def test_the_setup_outlives_the_controller_and_the_client(main, tmp_path):
    cluster = Cluster(1, profile_dir=tmp_path / "p")
    with cluster as other:
        other.shutdown(block=True)
        with cluster.connect_client_sync() as rc, warnings.catch_warnings(action="ignore"):
            rc.add_initializer(main.set_scale, 10)
            rc.push({"table": np.ones(200_000)}, persist=True)
            lv = rc.load_balanced_view()
            ids = lv.apply_async(main.scaled, 2).msg_ids + lv.apply_async(main.total).msg_ids
        psutil.Process(cluster.controller.pid).kill()
        cluster.start_engines_sync(1)
        assert other.get_result(ids).get(TIMEOUT_S) == [20, 200_000]


def test_names_that_a_new_engine_lacks_cause_one_warning_each(fresh, main):
    main.same = main.unread = 3
    exec("def read_same(): return same", vars(main))
    dv = fresh[:]
    dv.apply_sync(main.set_scale, 10)
    dv.apply_sync(main.set_offset, 5)
    dv.push({"same": 3, "unread": 4}, block=True)
    assert dv.apply_sync(main.cached) == [7, 7]
    assert dv.apply_sync(main.scaled, 1) == [10, 10]  # its definition is reused below
    new = fresh[replace_engine(fresh)]
    with warnings.catch_warnings(record=True, action="always") as told:
        for _ in range(2):
            for function in (main.scaled, main.shifted):
                new.apply_sync(function, 1)
            new.apply_sync(main.cached)
            new.apply_sync(main.read_same)
    assert [str(each.message).split("'")[1] for each in told] == ["scale", "options"]
    assert all("add_initializer" in str(each.message) for each in told)


@pytest.mark.parametrize(
    "assign",
    [
        lambda dv: dv.execute("%time 1\nscale = 5", block=True),
        lambda dv: dv.push({"scale": 5}, block=True),
        lambda dv: dv.push({"scale": 5}, block=True, persist=True),
        lambda dv: dv.apply_sync(sys.modules["__main__"].set_all, scale=5),
        lambda dv: dv.apply_sync_bound(lambda ns: setattr(ns, "scale", 5)),
        lambda dv: dv.map_sync(sys.modules["__main__"].set_scale, [5, 5]),
        lambda dv: dv.scatter("scale", [5, 5], flatten=True, block=True),
    ],
)
def test_a_rebound_name_causes_one_warning(own, main, assign):
    lv = own.load_balanced_view()
    assign(own[:])
    assert lv.map_sync(main.scaled, [1]) == [5]  # the program's older value causes none
    main.scale = 10
    with pytest.warns(UserWarning, match="scaled reads 'scale'.*value of the engines"):
        assert lv.map_sync(main.scaled, [1]) == [5]
    main.scale = 11
    assert lv.map_sync(main.scaled, [1]) == [5]


def test_arguments_that_overlap_the_globals_of_an_initializer_cause_a_warning(own, main):
    with pytest.warns(UserWarning, match="set_offset share objects"):
        own.add_initializer(main.set_offset, [main.options])
