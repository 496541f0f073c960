"""Engines and controllers as jobs of a real HTCondor."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, ClassVar

import pytest
from helpers_htcondor import HTCondor, running_htcondor
from helpers_launchers import TIMEOUT_S, LauncherSuite, wait_until, wait_until_timeouts_say

from parallelz import Cluster, ClusterError, EngineError
from parallelz.launch.batch.htcondor import HTCondorEngines
from parallelz.launch.cluster_file import cancel_jobs
from parallelz.launch.launcher import LaunchContext

pytestmark = pytest.mark.service


@pytest.fixture(scope="module")
def htcondor(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HTCondor]:
    with running_htcondor(tmp_path_factory.mktemp("htcondor")) as running:
        yield running


@pytest.fixture(autouse=True)
def _configuration(htcondor: HTCondor, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in htcondor.environment.items():
        monkeypatch.setenv(name, value)


def htcondor_cluster(profile_dir: Path, n: int, **options: Any) -> Cluster:
    return Cluster(n=n, profile_dir=profile_dir, engines="htcondor", launcher_options=options)


def jobs_of(cluster: Cluster) -> list[str]:
    return cluster.engine_set.to_facts().details["jobs"].split()


def shown(job: str, *names: str) -> list[str]:
    """Return what HTCondor knows of a job."""
    return subprocess.check_output(["condor_q", job, "-af", *names], text=True).split()


class TestHTCondor(LauncherSuite):
    options: ClassVar[dict[str, Any]] = {
        "controller": "htcondor",
        "engines": "htcondor",
        "launcher_options": {"nodes": 2, "walltime": "10:00"},
    }

    def test_a_signal_reaches_what_engines_do(self, cluster: Cluster, tmp_path: Path) -> None:
        with cluster, pytest.raises(ClusterError, match="htcondor cannot send signals"):
            cluster.signal_engines_sync(10)


def test_jobs_have_what_was_asked_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    cluster = htcondor_cluster(tmp_path, 3, nodes=2, cores=2, memory="1GB")
    with cluster as rc:
        asked = [shown(job, "RequestCpus", "RequestMemory") for job in jobs_of(cluster)]
        assert asked == [["4", "2000"], ["2", "1000"]]
        # HTCondor sets it to all cores of the job.
        assert rc[:].apply_sync(os.getenv, "OMP_NUM_THREADS") == ["2"] * 3


def test_a_job_that_never_starts_says_why(tmp_path: Path) -> None:
    cluster = htcondor_cluster(tmp_path, 1, memory="9TB")
    why = (
        r"htcondor job \d+ waits: no machine meets TARGET.Memory >= 9000000 \(mb\);"
        " of 8 machines, 8 are rejected by your job's requirements"
    )
    wait_until_timeouts_say(cluster, why)


def test_what_condor_submit_says_is_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=r"(?s)condor_submit failed .*on Line \d+"):
        htcondor_cluster(tmp_path, 1, directives=["nonsense"]).start_cluster_sync()


def test_a_job_that_is_removed_behind_our_back_is_told(tmp_path: Path) -> None:
    cluster = htcondor_cluster(tmp_path, 1)
    with cluster as rc:
        engines = cluster.engine_set
        result = rc[0].apply_async(time.sleep, TIMEOUT_S)
        subprocess.run(["condor_rm", *jobs_of(cluster)], check=True)
        with pytest.raises(EngineError):
            result.get(TIMEOUT_S)
        assert engines.wait(TIMEOUT_S)
        assert "SIGTERM) (via condor_rm" in engines.explain_end()


@pytest.mark.filterwarnings("ignore:tasks wait")  # until the job runs again
def test_a_job_that_is_held_is_told_and_its_engines_come_back(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = htcondor_cluster(tmp_path, 1)
    with cluster as rc:
        (job,) = jobs_of(cluster)
        subprocess.run(["condor_hold", job], check=True)
        wait_until(rc, lambda: not rc.ids)
        result = rc.load_balanced_view().apply_async(abs, -1)
        wait_until(rc, lambda: f"htcondor job {job} is held" in caplog.text)
        assert "via condor_hold" in cluster.engine_set.why_waiting()
        subprocess.run(["condor_release", job], check=True)
        assert result.get(TIMEOUT_S) == 1


def test_a_job_ends_with_its_walltime(tmp_path: Path) -> None:
    cluster = htcondor_cluster(tmp_path, 1, walltime=1)
    try:
        cluster.start_cluster_sync()
        assert cluster.engine_set.wait(TIMEOUT_S)
        assert "JobCurrentStartDate > 1" in cluster.engine_set.explain_end()
    finally:
        cluster.stop_cluster_sync()


def test_what_fails_in_a_job_is_told(tmp_path: Path) -> None:
    cluster = htcondor_cluster(tmp_path, 1, python="/no/such/python")
    with pytest.raises(ClusterError, match="exit code 127") as caught:
        cluster.start_and_connect_sync()
    assert "/no/such/python" in str(caught.value)


def test_other_users_see_no_secret_in_a_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PARALLELZ_DATABASE_URL", "postgresql://ada:s3cret@db/history")
    monkeypatch.setenv("MY_TOKEN", "s3cret")
    cluster = htcondor_cluster(tmp_path, 1, directives=["hold = True"], export=["MY_*"])
    try:
        cluster.start_cluster_sync()
        (job,) = jobs_of(cluster)
        told = subprocess.check_output(["condor_q", job, "-long"], text=True)
        assert "PATH=" in told
        assert "s3cret" not in told
    finally:
        cluster.stop_cluster_sync()


@pytest.mark.filterwarnings(
    "ignore:the controller has not answered", "ignore:the cluster stops"
)
def test_a_controller_that_is_lost_with_its_host_is_told(tmp_path: Path) -> None:
    with Cluster(1, profile_dir=tmp_path, controller="htcondor") as rc:
        assert isinstance(rc.cluster, Cluster)
        controller = rc.cluster.controller
        assert controller is not None
        result = rc[0].apply_async(time.sleep, TIMEOUT_S)
        # HTCondor kills it, and starts the job again.
        job = controller.to_facts().details["jobs"]
        subprocess.run(["condor_vacate_job", "-fast", job], check=True)
        with pytest.raises(ClusterError, match=r"(?s)the controller has ended: .* start a new"):
            result.get(TIMEOUT_S)


def test_jobs_that_a_dead_cluster_has_left_are_cancelled(tmp_path: Path) -> None:
    cluster = htcondor_cluster(tmp_path, 1, directives=["hold = True"])
    try:
        cluster.start_cluster_sync()
        cancel_jobs([cluster.engine_set.to_facts()], "login1")
        cluster.engine_set.queue.hurry()
        assert cluster.engine_set.wait(TIMEOUT_S)
    finally:
        cluster.stop_cluster_sync()


def test_a_job_with_the_id_of_ours_on_another_submit_host_stays(tmp_path: Path, caplog) -> None:
    other = htcondor_cluster(tmp_path / "other", 1, directives=["hold = True"])
    try:
        other.start_cluster_sync()
        facts = other.engine_set.to_facts()
        ours = HTCondorEngines.from_facts(facts, LaunchContext(tmp_path, "", None), set_id="1")
        with pytest.raises(ClusterError, match="ids do not belong to this cluster"):
            ours.stop()
        cancel_jobs([ours.to_facts()], "login1")
        assert "cancel them on login1" in caplog.text
        assert shown(*jobs_of(other), "JobStatus") == ["5"]
        HTCondorEngines.from_facts(
            facts, LaunchContext(other.profile_dir, "", None), set_id="1"
        ).stop()
    finally:
        other.stop_cluster_sync()
