"""Programs for ipyparallel run after a change of the import."""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import types
import warnings

import joblib
import numpy as np
import pytest

import parallelz as ipp

pytestmark = pytest.mark.process


@pytest.mark.parametrize(
    "change",
    [
        lambda dv: dv.push({"x": [9]}, [1]),
        lambda dv: dv.push({"x": [9]}, -1, True),
        lambda dv: dv.push({"x": [9]}, 1, block=True),
        lambda dv: dv.push({"x": [9]}, 1, True, False),
        lambda dv: dv.push({"x": [9]}, 1, targets=1),
        lambda dv: dv.push({"x": [9]}, np.array([1])),
        lambda dv: dv.scatter("x", [9], "b", False, slice(1, None)),
        lambda dv: dv.execute("x = [9]", False, 1),
        lambda dv: dv.execute("x = [9]", [1], True),
        lambda dv: dv.client.push({"x": [9]}, 1, 1),
    ],
)
def test_targets_by_position_choose_engines(dv, change):
    dv.scatter("x", [0, 1], block=True)
    change(dv)
    assert dv["x"] == [[0], [9]]
    assert dv.pull("x", 1, True) == dv.gather("x", "b", [1], True) == [9]


def test_block_by_position_keeps_its_meaning(dv):
    dv.push({"x": 5}, True)
    assert dv.pull("x", np.True_) == dv.pull("x", False).get() == [5, 5]
    with pytest.warns(UserWarning, match="write targets=1") as warned:
        assert dv.pull("x", 1) == [5, 5]
    assert warned[0].filename == __file__
    with pytest.warns(UserWarning, match="write targets=0"):
        assert dv.pull("x", 0).get() == [5, 5]
    with pytest.raises(IndexError):
        dv.pull("x", 7)


def test_deleting_results_leaves_other_entries_and_the_async_result(rc, lv):
    ar = lv.map_async(abs, [-1, -2, -3], track=False)
    ar.wait()
    first, second, _ = ar.msg_ids
    assert rc.results.pop(first) == 1
    assert (first in rc.results, first in rc.metadata, lv.results[second]) == (False, True, 2)
    lv.results.clear()
    rc.metadata.clear()
    assert len(rc.results) == len(rc.metadata) == 0
    assert lv.apply_sync(sum, ar) == 6


def test_a_history_can_lose_its_oldest_ids(rc, lv):
    for owner in (rc, lv):
        ar = lv.map_async(abs, [1, 2, 3])
        owner.history = owner.history[-2:]
        assert owner.history == ar.msg_ids[1:]
        with pytest.raises(ValueError, match="oldest ids"):
            owner.history = ar.msg_ids
        owner.history = []
        assert owner.history == []
        owner.wait()
        assert ar.ready()


@pytest.mark.posix(reason="it creates symbolic links")
def test_keywords_of_clients_find_the_cluster(rc, tmp_path):
    (tmp_path / "profile_other").symlink_to(rc.cluster.profile_dir)
    for keywords in (
        {"cluster": rc.cluster, "debug": False},
        {"url_file": str(rc.cluster.client_connection_file)},
        {"ipython_dir": str(tmp_path), "profile": "other"},
    ):
        with ipp.Client(**keywords) as other:
            assert other.ids == rc.ids
    with pytest.raises(TypeError, match="sshkey"):
        ipp.Client(password="secret")


@pytest.mark.parametrize("name", ["MPI", "ipyparallel.cluster.launcher.MPIEngineSetLauncher"])
@pytest.mark.posix(reason="it names MPI")
def test_a_launcher_class_names_a_launcher(name, tmp_path):
    keywords = {"engine_launcher_class": name, "profile_dir": tmp_path}
    cluster = ipp.Cluster(log_level=logging.ERROR, **keywords)
    assert cluster._control.config.cluster.engines == "mpi"
    with pytest.raises(TypeError, match="engines is given twice"):
        ipp.Cluster(engines="slurm", **keywords)


def test_import_paths_work_on_engines_and_here(rc):
    def publish():
        from parallelz.datapub import publish_data

        publish_data({"step": 2})

    ar = rc[0].apply_async(publish)
    ar.get()
    assert ar.data == {"step": 2}
    assert isinstance(ar, ipp.client.asyncresult.AsyncResult)
    assert isinstance(ar.metadata, ipp.client.client.Metadata)
    assert ipp.util.interactive is ipp.interactive


def test_joblib_knows_the_name_and_the_backend(rc):
    view = rc.load_balanced_view()
    view.register_joblib_backend()
    for backend in ("ipyparallel", ipp.joblib.IPythonParallelBackend(view)):
        pids = joblib.Parallel(2, backend)(joblib.delayed(os.getpid)() for _ in range(4))
        assert set(pids) <= set(rc[:].apply_sync(os.getpid))


def test_decorators_take_targets(rc, dv, lv):
    pids = dv.apply_sync(os.getpid)
    for view in (dv, lv):
        remote = view.remote(block=True, targets=rc.ids[1])(lambda: os.getpid())
        assert remote() == pids[1]
    parallel = dv.parallel(block=True, targets=rc.ids[1:2])(
        lambda part: [os.getpid()] * len(part)
    )
    assert parallel("ab") == [pids[1]] * 2
    assert dv.apply_sync(os.getpid) == pids


def test_choosing_a_pickler_gives_a_result(dv):
    assert dv.use_cloudpickle().get() == dv.use_pickle().get() == [None] * len(dv)


@pytest.mark.posix(reason="it names MPI")
def test_a_launcher_of_ipyparallel_is_reported_before_anything_starts(tmp_path):
    (tmp_path / "ipcluster_config.py").write_text("c.Cluster.engine_launcher_class = 'MPI'")
    cluster = ipp.Cluster(n=1, profile_dir=tmp_path)
    for start in (cluster.start_cluster_sync, cluster.start_engines_sync):
        with (
            warnings.catch_warnings(action="error"),
            pytest.raises(ipp.ClusterWarning, match=r"c\.Cluster\.engines = 'mpi'"),
        ):
            start()
    assert cluster.controller is None
    (tmp_path / "ipclusterz_config.py").write_text("c.Cluster.engines = 'local'")
    with warnings.catch_warnings(action="error"), ipp.Cluster(n=1, profile_dir=tmp_path) as rc:
        assert rc.ids == [0]


LIBRARY = """
import ipyparallel.client.view
from ipyparallel.error import RemoteError

def solve(client):
    assert isinstance(client[:], ipyparallel.client.view.DirectView)
    assert isinstance(client, ipyparallel.client.client.Client)
    try:
        client[0].apply_sync(int, "no number")
    except RemoteError:
        return client[0].apply_sync(name_of_package)

def name_of_package():
    return ipyparallel.__name__
"""

PROGRAM_WITH_LIBRARY = """
import sys
import parallelz

parallelz.replace_ipyparallel()
parallelz.replace_ipyparallel()
import solver

print(solver.solve(parallelz.Client(profile_dir=sys.argv[1])))
"""


def test_a_library_that_imports_ipyparallel_gets_parallelz(rc, cluster_profile_dir, tmp_path):
    def own_ipyparallel():
        import sys
        import types

        return sys.modules.setdefault("ipyparallel", types.ModuleType("the real one")).__name__

    (tmp_path / "solver.py").write_text(LIBRARY)
    (tmp_path / "program.py").write_text(PROGRAM_WITH_LIBRARY)
    assert rc[0].apply_sync(own_ipyparallel) == "the real one"
    command = [sys.executable, tmp_path / "program.py", cluster_profile_dir]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.stdout, done.stderr) == ("parallelz\n", "")
    # Another program on the same engine has not asked for it.
    assert rc[0].apply_sync(lambda: sys.modules.pop("ipyparallel").__name__) == "the real one"


def test_it_is_too_late_once_ipyparallel_is_imported(monkeypatch):
    monkeypatch.setitem(sys.modules, "ipyparallel", types.ModuleType("ipyparallel"))
    with pytest.raises(RuntimeError, match="before you import any library"):
        ipp.replace_ipyparallel()
