"""How many cores there are to use, and who decides on threads."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from parallelz.system.machine.cores import job_core_count, thread_variables, usable_core_count

with_affinity = pytest.mark.linux(reason="it uses sched_getaffinity")


@pytest.fixture
def allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the system say that eight cores may be used, and the environment nothing."""
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(8)))
    monkeypatch.setattr(os, "environ", {})


@pytest.mark.parametrize(
    ("files", "count"),
    [
        ({}, 8),
        ({"cpu.max": "max 100000\n"}, 8),
        ({"cpu.max": "250000 100000\n"}, 3),
        ({"cpu.max": "1000 100000\n"}, 1),
        ({"cpu.max": "6400000 100000\n"}, 8),
        ({"cpu/cpu.cfs_quota_us": "-1\n", "cpu/cpu.cfs_period_us": "100000\n"}, 8),
        ({"cpu/cpu.cfs_quota_us": "200000\n", "cpu/cpu.cfs_period_us": "100000\n"}, 2),
    ],
)
@pytest.mark.usefixtures("allowed")
@with_affinity
def test_container_may_have_fewer_cores_than_its_host(
    tmp_path: Path, files: dict[str, str], count: int
) -> None:
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    assert usable_core_count(tmp_path) == count


@pytest.mark.parametrize(
    ("membership", "quotas", "count"),
    [
        ("0::/user/me/login", {"user/me/login": "max", "user/me": "2", "user": "4"}, 2),
        ("0::/user/me/login", {"user/me/login": "3", "user/other": "1"}, 3),
        ("0::/only/on/the/host", {"": "2"}, 2),
        ("5:cpuset:/a\n4:cpu,cpuacct:/user/me\n0::/", {"cpu/user": "3", "cpu/a": "1"}, 3),
    ],
)
@pytest.mark.usefixtures("allowed")
@with_affinity
def test_the_smallest_quota_from_the_own_cgroup_upwards_counts(
    tmp_path, membership, quotas, count
):
    for group, cores in quotas.items():
        (tmp_path / group).mkdir(parents=True, exist_ok=True)
        quota = cores if cores == "max" else f"{cores}00000"
        (tmp_path / group / "cpu.max").write_text(f"{quota} 100000\n")
        (tmp_path / group / "cpu.cfs_quota_us").write_text(f"{quota}\n")
        (tmp_path / group / "cpu.cfs_period_us").write_text("100000\n")
    (tmp_path / "own").write_text(f"{membership}\n")
    assert usable_core_count(tmp_path, tmp_path / "own") == count


@pytest.mark.parametrize(
    ("variables", "count"),
    [
        ("SLURM_CPUS_ON_NODE=6;SLURM_CPUS_PER_TASK=2;SLURM_GTIDS=0", 6),
        ("SLURM_CPUS_ON_NODE=6;SLURM_CPUS_PER_TASK=2;SLURM_GTIDS=3,4,5", 2),
        ("SLURM_CPUS_ON_NODE=6;SLURM_GTIDS=0,1", 3),
        ("SLURM_CPUS_PER_TASK=2", 2),
        ("SLURM_JOB_CPUS_PER_NODE=6(x2),4", 4),
        ("SLURM_CPUS_ON_NODE=64", 8),
        ("SLURM_CPUS_ON_NODE=many", 8),
        ("PBS_JOBID=7.server;NCPUS=3", 3),
        ("PBS_JOBID=7.server;PBS_NUM_PPN=5", 5),
        ("NCPUS=3", 8),
        ("LSB_MCPU_HOSTS=n01 2 n02 4 ;LSB_DJOB_NUMPROC=6", 2),
        ("NSLOTS=4", 4),
    ],
)
@pytest.mark.usefixtures("allowed")
@with_affinity
def test_a_job_has_only_its_cores_on_this_host(tmp_path, variables, count):
    os.environ.update(each.split("=") for each in variables.split(";"))
    assert usable_core_count(tmp_path) == count


def test_grid_engine_and_htcondor_name_the_cores_in_files(tmp_path):
    (tmp_path / "hosts").write_text("n01 3 all.q@n01 UNDEFINED\nn02 9 all.q@n02 UNDEFINED\n")
    (tmp_path / "ad").write_text("DetectedCpus = 64\nCpus = 2\nTotalCpus = 64.0\n")
    assert job_core_count({"NSLOTS": "12", "PE_HOSTFILE": str(tmp_path / "hosts")}) == 3
    assert job_core_count({"_CONDOR_MACHINE_AD": str(tmp_path / "ad")}) == 2


IN_SLURM = {"SLURM_JOB_ID": "7", "SLURM_CPUS_ON_NODE": "32"}


@pytest.mark.parametrize(
    ("given", "openmp", "mkl"),
    [
        ({}, "3", "3"),
        ({"OMP_NUM_THREADS": "1"}, "1", "1"),
        ({"OMP_NUM_THREADS": "4,2"}, "4,2", "4"),
        ({"MKL_NUM_THREADS": "2"}, "3", "2"),
        ({"PBS_JOBID": "7", "NCPUS": "32", "OMP_NUM_THREADS": "32"}, "3", "3"),
        ({"PBS_JOBID": "7", "NCPUS": "32", "OMP_NUM_THREADS": "2"}, "2", "2"),
        ({**IN_SLURM, "OMP_NUM_THREADS": "32"}, "3", "3"),
        ({**IN_SLURM, "SLURM_CPUS_PER_TASK": "16", "OMP_NUM_THREADS": "16"}, "3", "3"),
        ({**IN_SLURM, "SLURM_CPUS_PER_TASK": "1", "OMP_NUM_THREADS": "1"}, "1", "1"),
    ],
)
def test_the_variables_of_the_user_win_but_not_those_of_a_whole_job(given, openmp, mkl):
    variables = thread_variables(3, given)
    assert (variables["OMP_NUM_THREADS"], variables["MKL_NUM_THREADS"]) == (openmp, mkl)


@pytest.mark.slow
def test_the_limit_of_python_counts():
    code = "from parallelz.system.machine import cores; print(cores.usable_core_count())"
    said = subprocess.check_output([sys.executable, "-X", "cpu_count=1", "-c", code], text=True)
    assert said == "1\n"
