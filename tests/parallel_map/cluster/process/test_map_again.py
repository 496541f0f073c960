"""Several maps of one program: the kept cluster, `using`, and options from the environment."""

import contextlib
import functools
import json
import multiprocessing
import os
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import psutil
import pytest

import parallelz
from parallelz.parallel_map import destination
from parallelz.parallel_map.cluster.providers import kept_cluster
from parallelz.transport import task_cluster

pytestmark = pytest.mark.process

quiet_map = functools.partial(parallelz.map, progress=False)


def workers_of_a_map(count=4):
    """Return the cluster of a map without forks, and the directory of its workers."""

    def describe(_):
        is_new = vars(json).setdefault("mark", token) == token
        cluster = os.environ[task_cluster.VARIABLE]
        return is_new, multiprocessing.current_process().name, cluster, os.getcwd()

    token = os.urandom(8)
    rows = quiet_map(describe, range(count), n=2, context="spawn")
    assert {row[:2] for row in rows} <= {(True, "PoolWorker-1"), (True, "PoolWorker-2")}
    return rows[0][2:]


@pytest.fixture
def at_a_prompt(monkeypatch):
    monkeypatch.setattr(kept_cluster, "is_interactive", lambda: True)


@pytest.mark.usefixtures("no_time_to_finish")
def test_a_script_keeps_the_cluster_of_its_second_map_with_new_engines(tmp_path):
    (folder := tmp_path / "work").mkdir()
    with contextlib.chdir(folder):
        first, second = workers_of_a_map(), workers_of_a_map()
        assert first != second == workers_of_a_map(count=1)
        with pytest.raises(ZeroDivisionError):
            quiet_map(lambda x: time.sleep(600 / x), range(9), n=2, context="spawn")
        assert workers_of_a_map() == second
    assert folder.samefile(second[1])
    folder.rmdir()


@pytest.mark.usefixtures("at_a_prompt")
def test_errors_count_the_workers_of_each_map_from_0():
    def fail(how):
        return os._exit(3) if how == "crash" else 1 / 0

    for _ in range(2):
        with pytest.raises(ZeroDivisionError, match=r"^\[0:fail\]"):
            quiet_map(fail, ["raise"], n=1, context="spawn")
    hows = ["crash", "crash", "raise"]
    *crashes, error = quiet_map(fail, hows, n=1, context="spawn", return_exceptions=True)
    assert [str(each).partition(" (pid")[0] for each in crashes] == ["engine 0"] * 2
    assert error.engine_id == 0


@pytest.mark.usefixtures("at_a_prompt")
def test_a_cluster_that_differs_or_is_dead_is_replaced_silently(monkeypatch, tmp_path, caplog):
    def kill_controller():
        controller = kept_cluster.keeper._idle.own.cluster.controller
        process = psutil.Process(controller.pid)
        process.kill()
        while process.is_running():
            time.sleep(0.01)

    changes = (
        lambda: monkeypatch.chdir(tmp_path),
        lambda: monkeypatch.setenv("EXPERIMENT", "night"),
        lambda: monkeypatch.syspath_prepend(tmp_path),
        kill_controller,
        lambda: shutil.rmtree(kept_cluster.keeper._idle.own.cluster.profile_dir / "security"),
    )
    clusters = {workers_of_a_map(1)[0]}
    for change in changes:
        change()
        clusters.add(workers_of_a_map(1)[0])
    assert len(clusters) == 1 + len(changes)
    assert "started again" not in caplog.text


@pytest.mark.usefixtures("at_a_prompt")
def test_an_idle_cluster_ends(monkeypatch):
    monkeypatch.setattr(kept_cluster, "IDLE_S", 0.5)
    (supervisor,) = quiet_map(lambda _: os.getppid(), [0], context="spawn")
    while kept_cluster.keeper._idle is not None or psutil.pid_exists(supervisor):
        time.sleep(0.02)
    assert quiet_map(abs, [-1], context="spawn") == [1]


@pytest.mark.usefixtures("no_time_to_finish")
def test_maps_of_a_block_share_engines_and_survive_an_error():
    def span(_):
        began_s = time.time()
        time.sleep(0.05)
        return began_s, time.time()

    def pids(**options):
        return {*quiet_map(lambda _: os.getpid(), range(4), **options)}

    with parallelz.using(n=2), ThreadPoolExecutor(1) as thread:
        shared = pids() | pids() | pids()
        assert len(shared) <= 2
        own = pids(cluster_options={"n": 1, "engines": "local"})
        assert shared.isdisjoint(own | thread.submit(pids).result())
        with pytest.raises(ZeroDivisionError):
            quiet_map(lambda x: time.sleep(600 / x), range(9))
        times = [each for pair in sorted(quiet_map(span, range(6), n=1)) for each in pair]
        assert times == sorted(times)
    assert not any(map(psutil.pid_exists, shared))


RESET = """
import parallelz

def scaled(x):
    global calls
    calls += 1
    return memo.setdefault(x, x * factor), large.setdefault(-x, x * factor), calls

memo, large = {}, dict.fromkeys(range(100_000))
with parallelz.using(n=1):
    for factor in (1, 2, 2, 3):
        memo.clear()
        calls = 0
        assert (got := parallelz.map(scaled, [5])) == [(5 * factor, 5 * factor, 1)], got
"""


def test_each_map_of_a_block_starts_from_the_globals_of_the_script():
    done = subprocess.run([sys.executable, "-c", RESET], capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()


def test_a_block_uses_a_running_cluster_and_leaves_it_as_it_was(tmp_path):
    def is_writable(array):
        return array.flags.writeable

    arrays = [np.zeros(999) for _ in range(3)]
    with parallelz.Cluster(n=1, profile_dir=tmp_path) as rc:
        view = rc.load_balanced_view(label="night")
        with parallelz.using(view):
            assert quiet_map(is_writable, arrays) == [True] * 3
            assert list(parallelz.imap(is_writable, arrays, progress=False)) == [True] * 3
        assert len(rc.db_query({"label": "night"})) == 6
        assert view.map_sync(is_writable, arrays) == [False] * 3
        with pytest.raises(TypeError, match="balanced view"), parallelz.using(rc[:]):
            pass


@pytest.mark.parametrize("text", ["slurm", "[1]", "{'n': 1}", '{"enignes": 1}', '{"n": "x"}'])
def test_an_error_names_the_variable(monkeypatch, text):
    monkeypatch.setenv("PARALLELZ_MAP_OPTIONS", text)
    with pytest.raises(ValueError, match="PARALLELZ_MAP_OPTIONS"):
        quiet_map(abs, [1])


def test_the_variable_decides_for_the_program_but_not_for_its_tasks(monkeypatch):
    def threads(_):
        return os.getpid(), parallelz.cores()

    def options(_):
        return destination.default_cluster_options()

    monkeypatch.setenv("PARALLELZ_MAP_OPTIONS", '{"n": 1, "threads": 7}')
    assert [count for _, count in {*quiet_map(threads, range(50), n=3)}] == [7]
    assert quiet_map(options, [0]) == [{}]
