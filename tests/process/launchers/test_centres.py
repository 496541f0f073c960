"""What computing centres do to a cluster, with a real sshd, a real Slurm and real modules."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from helpers_launchers import TIMEOUT_S
from helpers_site import HOST, PYTHON, Centre, running_centre, wait_until
from helpers_slurm import CPU_COUNT, Slurm, running_slurm

from parallelz import Cluster, ClusterError, ClusterWarning, EngineError

pytestmark = pytest.mark.service

# A program of each system, and the line that defines `module` with it.
MODULE_SYSTEMS = {
    "lmod": ("/usr/share/lmod/lmod/libexec/lmod", '. "$(dirname {})/../init/bash"'),
    "environment-modules": ("modulecmd", 'eval "$({} bash autoinit)"'),
}
# As with OpenHPC, jobs must inherit `module`.
PROFILE = """\
export SLURM_CONF={configuration} SCRATCH=/scratch/me
if [ -z "$SLURM_JOB_ID" ]; then
    unset -f module ml
    {init}
    unset BASH_ENV
    module use ~/modules
fi
"""
# Logins get another name, other processes and none of the first node's sockets.
ON_TWO_NODES = """\
#!/bin/sh
[ -e ~/moved ] || exec {python} "$@"
exec unshare --uts --pid --mount --fork --mount-proc sh -ec '
    hostname login2
    for each in "$TMPDIR"/parallelz-*/; do mount -t tmpfs none "$each"; done
    exec "$@"' sh {python} "$@"
"""


@pytest.fixture(scope="module")
def slurm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Slurm]:
    with running_slurm(tmp_path_factory.mktemp("slurm")) as running:
        yield running


@pytest.fixture
def centre(slurm: Slurm, tmp_path: Path) -> Iterator[Centre]:
    with running_centre(tmp_path, forwards=True) as running:
        with (running.home / ".profile").open("a") as file:
            file.write(f"export SLURM_CONF={slurm.environment['SLURM_CONF']}\n")
        yield running


@pytest.fixture
def here(slurm: Slurm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Return the options of a cluster on the login node."""
    monkeypatch.setenv("SLURM_CONF", slurm.environment["SLURM_CONF"])
    return {"engines": "slurm", "profile_dir": tmp_path / "profile"}


@pytest.mark.parametrize("package", MODULE_SYSTEMS)
def test_a_job_has_the_modules_and_variables_of_the_centre(
    centre: Centre, slurm: Slurm, package: str
) -> None:
    name, line = MODULE_SYSTEMS[package]
    if (program := shutil.which(name)) is None:
        pytest.skip(f"{package} is not installed")
    init = line.format(program)
    profile = PROFILE.format(configuration=slurm.environment["SLURM_CONF"], init=init)
    (centre.home / ".profile").write_text(profile)
    (centre.home / "modules").mkdir()
    (centre.home / "modules" / "solver").write_text("#%Module\nsetenv SOLVER 7\n")
    options = {"host": HOST, "python": PYTHON, "setup": "module load solver"}
    with Cluster(n=1, engines="slurm", **options) as rc:
        found = rc[0].apply_sync(os.path.expandvars, "$SCRATCH $SOLVER $LOADEDMODULES")
    assert found == "/scratch/me 7 solver"


@pytest.mark.filterwarnings("ignore:the controller has not answered")  # during the break
def test_another_login_node_shows_and_stops_the_cluster(centre: Centre, slurm: Slurm) -> None:
    def ipclusterz(command: str) -> str:
        words = [command, f"--host={HOST}", "--python=~/python"]
        program = [sys.executable, "-m", "parallelz.cli.ipclusterz"]
        return subprocess.check_output([*program, *words], text=True, timeout=TIMEOUT_S)

    if subprocess.run(["unshare", "--uts", "--mount", "true"], check=False).returncode:
        pytest.skip("this user cannot rename a host")
    (centre.home / "python").write_text(ON_TWO_NODES.format(python=sys.executable))
    (centre.home / "python").chmod(0o700)
    options = {"host": HOST, "python": "~/python", "engines": "slurm", "n": 1}
    first = Cluster(**options, shutdown_atexit=False).start_cluster_sync()
    with Cluster(**options) as rc:
        (centre.home / "moved").touch()
        assert re.search(r"(?s)controller +running.*--cluster-id=2", ipclusterz("status"))
        assert re.search(r"(?s)Stopped the cluster.*--cluster-id=2", ipclusterz("stop"))
        centre.cut()
        assert rc[0].apply_sync(abs, -1) == 1
    wait_until(lambda: not slurm.run("squeue", "-h"))
    first.stop_cluster_sync()


@pytest.mark.filterwarnings("ignore:there are no engines, because")
def test_a_job_ends_after_its_work_and_a_refused_one_fails_it(
    slurm: Slurm, here: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    options = {"launcher_options": {"resubmit_limit": 0}, "idle_timeout": 0.1}
    with Cluster(n=0, n_max=CPU_COUNT + 1, **options, **here) as rc:
        view = rc.load_balanced_view()
        assert view.apply_sync(os.getenv, "SLURM_JOB_ID")
        wait_until(lambda: not slurm.run("squeue", "-h"))
    assert "may refuse" not in caplog.text
    options = {"launcher_options": {"resubmit_limit": 0, "memory": "1TB"}}
    with Cluster(n=0, n_max=1, **options, **here) as rc:
        assert "sbatch may refuse" in caplog.text
        result = rc.load_balanced_view().apply_async(int)
        with pytest.raises(EngineError, match=r"(?s)refused: sbatch.*Raise nodes"):
            result.get(TIMEOUT_S)


def test_a_misspelt_queue_is_refused_before_the_first_task(here: dict[str, Any]) -> None:
    with pytest.raises(ClusterError, match="invalid partition"):
        Cluster(n=0, n_max=1, launcher_options={"queue": "lnog"}, **here).start_cluster_sync()


def test_a_queue_that_is_down_is_accepted(here: dict[str, Any]) -> None:
    with Cluster(n=0, n_max=1, launcher_options={"queue": "closed"}, **here) as rc:
        assert rc.ids == []


def test_a_preempted_task_is_told_of_retries(here: dict[str, Any], tmp_path: Path) -> None:
    def work(mark: Path) -> None:
        mark.touch()
        time.sleep(TIMEOUT_S)

    with Cluster(n=1, **here) as rc:
        result = rc.load_balanced_view().apply_async(work, tmp_path / "started")
        wait_until((tmp_path / "started").exists)
        urgent = ["sbatch", "--partition=urgent", f"-c{CPU_COUNT}", "-o/dev/null", "--wrap=:"]
        subprocess.run(urgent, check=True)
        with pytest.raises(EngineError, match=r"preempted.*retries=2"):
            result.get(TIMEOUT_S)


def test_a_command_hides_no_directive(here: dict[str, Any]) -> None:
    options = {"directives": ["export COLOUR=blue", "--account=astro"]}
    with Cluster(n=1, launcher_options=options, **here) as rc:
        assert (
            rc[0].apply_sync(os.path.expandvars, "$COLOUR $SLURM_JOB_ACCOUNT") == "blue astro"
        )


def test_a_job_that_cannot_write_its_log_names_the_profile(here: dict[str, Any]) -> None:
    options = {"directives": ["--output=/nowhere/job.log"]}
    with pytest.raises(ClusterError, match=r"cannot write there.*profile_dir"):
        Cluster(n=1, launcher_options=options, **here).start_and_connect_sync()


@pytest.mark.parametrize("launcher", ["slurm", "ssh"])
@pytest.mark.usefixtures("notices_are_warnings")
def test_a_failing_setup_of_a_controller_is_reported(
    centre: Centre, here: dict[str, Any], launcher: str
) -> None:
    options = {"setup": "no-such-program\ntrue"} | ({"host": HOST} if launcher == "ssh" else {})
    cluster = Cluster(
        profile_dir=here["profile_dir"],
        controller=launcher,
        controller_launcher_options=options,
    )
    cluster.start_controller_sync()
    try:
        said = "the controller runs although setup failed.*no-such-program"
        with pytest.warns(ClusterWarning, match=said), cluster.connect_client_sync() as rc:  # noqa: PT031
            rc.queue_status()
            rc.connection.pump.warn()  # a notice that comes with the reply is still pending
    finally:
        cluster.stop_cluster_sync()
