"""How engines are spread over an allocation, with a fake srun that runs each node here."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from parallelz import Cluster, ClusterError
from parallelz.engine.options import EngineOptions
from parallelz.launch.engine_sets import default_count
from parallelz.launch.launcher import LaunchContext
from parallelz.launch.srun import SrunEngines

pytestmark = pytest.mark.posix(reason="Windows has only the local launcher")

SRUN = """#!/bin/sh
for script; do :; done
for node in 0 1 2; do SLURM_NODEID=$node sh -c "$script"; done
"""
SCONTROL = """#!/bin/sh
[ "$2" = hostnames ] && echo "$3" | tr , ' ' && exit
echo 'JobId=7 JobName=sweep
   ReqNodeList=(null) ExcNodeList=(null)
   NodeList=a,c
     Nodes=a CPU_IDs=0-7 Mem=0 GRES=gpu:1(IDX:0)
     Nodes=c CPU_IDs=0-3 Mem=0 GRES=gpu:3(IDX:0-2)'
"""
PYTHON = (
    '#!/bin/sh\nwhile [ "$1" != -n ]; do shift; done; echo "$SLURM_NODEID:$2$SLURM_NTASKS"\n'
)


@pytest.mark.parametrize(
    ("n", "started"), [(20, ["0:8", "1:8", "2:4"]), (5, ["0:2", "1:2", "2:1"]), (1, ["0:1"])]
)
def test_each_node_gets_engines_according_to_its_cores(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, n: int, started: list[str]
) -> None:
    for name, text in {"srun": SRUN, "my python": PYTHON}.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    monkeypatch.setenv("SLURM_JOB_CPUS_PER_NODE", "8(x2),4")
    monkeypatch.setenv("SLURM_NTASKS", "20")  # srun must not see this
    assert [SrunEngines.default_count({"cores": cores}) for cores in (1, 3)] == [20, 5]
    engines = SrunEngines(
        LaunchContext(tmp_path, "", None), n, launcher_options={"python": "my python"}
    )
    command = engines._command(str(tmp_path / "the $(logs)"))
    assert subprocess.check_output(command, text=True).splitlines()[1:] == started
    assert (tmp_path / "the $(logs)" / "node-0").is_dir()


def test_outside_an_allocation_the_error_says_what_to_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SLURM_JOB_ID", raising=False)
    with pytest.raises(ClusterError, match=r'sbatch or in salloc, or use engines="slurm"'):
        Cluster(engines="srun", profile_dir=tmp_path).start_cluster_sync()


def test_a_job_that_has_lost_a_node_uses_the_others_and_their_gpus(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, text in {"srun": SRUN, "scontrol": SCONTROL}.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    monkeypatch.setenv("SLURM_JOB_CPUS_PER_NODE", "8(x2),4")
    monkeypatch.setenv("SLURM_JOB_NODELIST", "a,b,c")
    options = EngineOptions(gpus_per_engine=1)
    assert [default_count("srun", {}, each) for each in (EngineOptions(), options)] == [12, 4]
    engines = SrunEngines(LaunchContext(tmp_path, "", None), 6, options=options)
    command = engines._command(str(tmp_path))
    assert {"--nodes=2", "--gpus=4"} <= {*command}
    assert "set -- 1 3;" in command[-1]
    assert "room for 4 of 6 engines" in engines.shortfall()

    # Another node dies, and Slurm has not noticed that yet.
    failure = "Task launch for StepId=7.1 failed on node a: Communication connection failure"
    (tmp_path / "srun").write_text(f"#!/bin/sh\necho 'srun: error: {failure}' >&2; exit 233")
    assert {"--nodes=1", "--exclude=a", "--gpus-per-node=3"} <= {*engines._command("")}
    assert "has lost a," in engines.shortfall()
