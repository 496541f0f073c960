"""How engines are spread over an allocation, with a fake srun that runs each node here."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from parallelz import Cluster, ClusterError
from parallelz.launch.launcher import LaunchContext
from parallelz.launch.srun import SrunEngines

pytestmark = pytest.mark.posix(reason="Windows has only the local launcher")

SRUN = """#!/bin/sh
for script; do :; done
for node in 0 1 2; do SLURM_NODEID=$node sh -c "$script"; done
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
