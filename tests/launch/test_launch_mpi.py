"""How engines are started by MPI."""

from __future__ import annotations

from pathlib import Path

import pytest

from parallelz import Cluster
from parallelz.engine.options import EngineOptions
from parallelz.errors import ClusterError
from parallelz.launch.launcher import LaunchContext
from parallelz.launch.mpi import MPIEngines

pytestmark = pytest.mark.posix(reason="Windows has only the local launcher")

PLACE = LaunchContext(Path("/p"), "7", 42)


def test_each_rank_is_an_engine(monkeypatch) -> None:
    monkeypatch.setattr("shutil.which", str)
    mpi = {"mpiexec": "srun", "args": ["--mpi=pmix"], "python": "/opt/python"}
    options = EngineOptions(labels=("big",), file_wait_s=90.0)
    command = MPIEngines(PLACE, 4, options=options, launcher_options=mpi)._command("/logs")
    assert command == [
        *["srun", "-n", "4", "--mpi=pmix", "/opt/python"],
        *["-P", "-m", "parallelz.engine.process"],
        *["--file", "/p/security/ipcontrollerz-7-engine.json"],
        *["--mpi", "mpi4py", "--log-dir", "/logs"],
        *["--options", '{"labels":["big"],"file_wait_s":90.0}'],
    ]


def test_what_makes_no_sense_is_refused_when_the_cluster_is_made_to_start(
    tmp_path: Path,
) -> None:
    def launch(**launcher_options: object) -> None:
        MPIEngines(PLACE, 2, launcher_options=launcher_options)

    with pytest.raises(ClusterError, match=r"no option 'mpiexc'; did you mean mpiexec\?"):
        launch(mpiexc="x")
    with pytest.raises(ClusterError, match="no option 'zzz'; there are mpiexec, args, "):
        launch(zzz=1)
    with pytest.raises(ClusterError, match="cannot use its option args='x': Expected `array`"):
        launch(args="x")
    with pytest.raises(ClusterError, match="cannot have a memory limit"):
        MPIEngines(PLACE, 2, options=EngineOptions(memory_limit=1_000_000))


@pytest.mark.parametrize(
    ("returncode", "was_killed"),
    [(-9, True), (9, True), (137, True), (139, True), (0, False), (1, False), (143, False)],
)
def test_it_is_known_whether_a_signal_has_killed_a_rank(
    returncode: int, was_killed: bool
) -> None:
    assert MPIEngines(PLACE, 2)._was_killed(returncode) is was_killed


def test_a_missing_mpiexec_is_told_of_and_nothing_is_left(tmp_path: Path) -> None:
    cluster = Cluster(
        n=2, profile_dir=tmp_path, engines="mpi", launcher_options={"mpiexec": "no-mpiexec"}
    )
    with pytest.raises(ClusterError, match="there is no program 'no-mpiexec': install an MPI"):
        cluster.start_cluster_sync()
    assert cluster.controller is None
