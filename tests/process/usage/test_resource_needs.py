"""`cores`, `memory` and `max_running` on a real cluster. `test_planner` has the decisions."""

from __future__ import annotations

import os
import subprocess
import sys
import time

import pytest

import parallelz
from parallelz import Cluster, EngineError, ImpossibleDependency
from parallelz.system.machine.cores import usable_core_count

pytestmark = pytest.mark.process

TIMEOUT_S = 60


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    profile = tmp_path_factory.mktemp("needs")
    with Cluster(n=3, threads=1, profile_dir=profile, store="none") as rc:
        yield rc


def test_libraries_and_programs_get_the_cores_for_one_task(shared):
    def threads():
        import numpy as np
        from threadpoolctl import threadpool_info

        np.ones(1)
        code = "import os, parallelz; print(parallelz.cores(), os.environ['OMP_NUM_THREADS'])"
        told = subprocess.check_output([sys.executable, "-c", code]).split()
        return {
            parallelz.cores(),
            *map(int, told),
            *(p["num_threads"] for p in threadpool_info()),
        }

    lv = shared.load_balanced_view([0])
    found = [lv.with_flags(cores=cores).apply_sync(threads) for cores in (2, None, 3)]
    assert found == [{2}, {1}, {3}]


def test_numba_gets_more_threads_than_it_had_at_its_import(shared):
    pytest.importorskip("numba")

    def threads():
        import numba

        return numba.get_num_threads(), numba.threading_layer()

    lv = shared.load_balanced_view([1])
    found = [lv.with_flags(cores=cores).apply_sync(threads) for cores in (None, 2, None)]
    if found[0][1] == "workqueue":
        pytest.skip("OpenMP is not installed, and numba's own layer cannot grow")
    assert [count for count, _ in found] == [1, 2, 1]


def test_max_running_holds_however_tasks_are_submitted(shared, tmp_path):
    def alone(item):
        (tmp_path / "licence").mkdir()
        time.sleep(0.02)
        (tmp_path / "licence").rmdir()
        return item

    lv = shared.load_balanced_view().with_flags(max_running=1)
    results = [lv.map_async(alone, range(4), chunksize=2), lv.apply_async(alone, 4)]
    future = lv.executor.submit(alone, 5)
    assert list(lv.imap(alone, range(3))) == [0, 1, 2]
    assert [each.get(TIMEOUT_S) for each in results] == [[0, 1, 2, 3], 4]
    assert future.result(TIMEOUT_S) == 5
    jobs = {node: lambda: alone(0) for node in "abc"}
    graph = lv.submit_graph({node: [] for node in jobs}, jobs)
    assert [each.get(TIMEOUT_S) for each in graph.values()] == [0, 0, 0]


def test_max_running_tells_lambdas_apart_by_their_code(shared):
    lv = shared.load_balanced_view().with_flags(max_running=1)
    first, second = (lv.apply_async(lambda s=s: time.sleep(s)) for s in (600, 601))
    try:
        assert lv.apply_async(lambda: 1).get(TIMEOUT_S) == 1
        assert lv.map_async(lambda n: n, [2]).get(TIMEOUT_S) == [2]
        assert "max_running allows no more" in shared.why(second)
    finally:
        second.cancel()
        first.cancel()


def test_max_running_counts_the_function_in_a_batch_of_joblib(shared):
    joblib = pytest.importorskip("joblib")
    lv = shared.load_balanced_view().with_flags(max_running=1)
    lv.register_joblib_backend("limited")
    holder = lv.apply_async(time.sleep, 600)
    lv.with_flags(timeout=0.2).register_joblib_backend("impatient")
    try:
        assert joblib.Parallel(2, "limited")([joblib.delayed(abs)(-1)]) == [1]
        with pytest.raises(parallelz.TaskTimeout):
            joblib.Parallel(2, "impatient")([joblib.delayed(time.sleep)(0)])
    finally:
        holder.cancel()


def test_memory_without_a_unit_causes_a_warning(shared):
    with pytest.warns(UserWarning, match="memory=30 reserves only 30 bytes"):
        shared.load_balanced_view().with_flags(memory=30)


@pytest.mark.parametrize("flags", [{"cores": 100_000}, {"memory": "900TB"}])
def test_a_need_that_no_host_can_meet_fails(shared, flags):
    with pytest.raises(ImpossibleDependency, match="but the largest host that may run it"):
        shared.load_balanced_view().with_flags(**flags).apply_async(int).get(TIMEOUT_S)


@pytest.mark.parametrize(
    "flags",
    [{"cores": 0}, {"cores": 1.5}, {"memory": "much"}, {"memory": -1}, {"max_running": True}],
)
def test_a_wrong_value_is_refused_when_it_is_set(shared, flags):
    with pytest.raises((TypeError, ValueError), match=f"{next(iter(flags))} must be"):
        shared.load_balanced_view().with_flags(**flags)


def test_a_need_is_also_refused_after_an_engine_has_left_for_good(tmp_path):
    with Cluster(n=2, profile_dir=tmp_path, store="none", restart=False) as rc:
        with pytest.raises(EngineError):
            rc[0].apply_sync(os._exit, 1)
        with pytest.raises(ImpossibleDependency, match="but the largest host"):
            rc.load_balanced_view(memory="900TB").apply_async(int).get(TIMEOUT_S / 6)


@pytest.mark.filterwarnings("ignore:tasks wait")  # until the killed engine is replaced
def test_a_reservation_ends_with_a_cancelled_or_killed_task(tmp_path):
    with Cluster(n=3, profile_dir=tmp_path, store="none", memory_limit="1GB") as rc:
        with pytest.raises(ImpossibleDependency, match="memory_limit"):
            rc.load_balanced_view(memory="1.1GB").apply_async(int).get(TIMEOUT_S)
        everything = max(usable_core_count(), 3)
        lv = rc.load_balanced_view().with_flags(cores=everything, max_running=1, label="all")
        first, second = lv.apply_async(time.sleep, 600), lv.apply_async(os._exit, 1)
        last = lv.apply_async(parallelz.cores)
        assert last.wait_for_send(TIMEOUT_S)  # or the question may overtake the tasks
        assert "max_running allows no more" in rc.why(second)
        first.cancel()
        with pytest.raises(EngineError):
            second.get(TIMEOUT_S)
        assert last.get(TIMEOUT_S) == everything
