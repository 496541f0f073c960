"""Engines on one host have their own slots, GPUs and cores. The GPUs are only names here."""

import os
import subprocess
import sys

import pytest
from helpers_launchers import wait_until

from parallelz import Cluster, ClusterError, EngineError
from parallelz.system.machine.cores import THREAD_VARIABLES, usable_core_count

pytestmark = pytest.mark.process


def seats(rc):
    def seat():
        return os.environ["PARALLELZ_ENGINE_SLOT"], os.environ["CUDA_VISIBLE_DEVICES"]

    return sorted(rc[:].apply_sync(seat))


def test_gpus_stay_distinct_across_sets_and_replacements(tmp_path, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "3,5")
    cluster = Cluster(n=1, gpus_per_engine=1, profile_dir=tmp_path, store="none")
    with cluster as rc:
        cluster.start_engines_sync(2, gpus_per_engine=0.5)
        cluster.wait_for_engines_sync(rc, 3)
        expected = [("0", "3"), ("1", "5"), ("2", "5")]
        assert seats(rc) == expected
        with pytest.raises(ClusterError, match="other engines use 2"):
            cluster.start_engines_sync(1)
        whole = rc.load_balanced_view(resources={"gpu": 1})
        assert set(whole.map_sync(os.getenv, ["CUDA_VISIBLE_DEVICES"] * 8)) == {"3"}
        with pytest.raises(EngineError):
            rc[2].apply_sync(os._exit, 1)
        wait_until(rc, lambda: rc.ids == [0, 1, 3])
        assert seats(rc) == expected


def test_engines_that_start_one_by_one_share_the_cores(tmp_path, monkeypatch):
    for name in THREAD_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    cluster = Cluster(n=1, profile_dir=tmp_path, store="none")
    with cluster as rc:
        cluster.start_engines_sync(1)
        cluster.wait_for_engines_sync(rc, 2)
        rc[:].execute("import os; os.environ['MKL_NUM_THREADS'] = '77'", block=True)
        share = str(max(usable_core_count() // 2, 1))
        assert rc[:].apply_sync(os.getenv, "POLARS_MAX_THREADS") == [share, share]
        assert rc[:].apply_sync(os.getenv, "MKL_NUM_THREADS") == ["77", "77"]


@pytest.mark.linux(reason="it uses the imitation of macOS")
def test_macos_starts_engines_as_programs(tmp_path, monkeypatch, pytestconfig):
    imitation = (pytestconfig.rootpath / ".ci/macos/sitecustomize.py").read_text()
    (tmp_path / "sitecustomize.py").write_text(f"{imitation}\nsys.first_pid = os.getpid()\n")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    program = (
        "import os, sys, parallelz\n"
        "with parallelz.Cluster(n=1, profile_dir='.', store='none') as rc:\n"
        "    assert rc[0].apply_sync(lambda: sys.first_pid == os.getpid())\n"
    )
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True)
