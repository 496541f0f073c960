"""Engines as jobs of a real Grid Engine."""

from __future__ import annotations

import os
import subprocess
import sysconfig
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, ClassVar

import pytest
from helpers_launchers import TIMEOUT_S, LauncherSuite, VariantSuite, wait_until_timeouts_say
from helpers_manual import job_template
from helpers_sge import SGE, running_sge

from parallelz import Cluster, ClusterError, EngineError
from parallelz.launch.batch.engines import state_of_jobs
from parallelz.launch.cluster_file import cancel_jobs

pytestmark = pytest.mark.service


@pytest.fixture(scope="module")
def sge(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SGE]:
    with running_sge(tmp_path_factory.mktemp("sge")) as running:
        yield running


@pytest.fixture(autouse=True)
def _configuration(sge: SGE, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in sge.environment.items():
        monkeypatch.setenv(name, value)


def sge_cluster(profile_dir: Path, n: int, **options: Any) -> Cluster:
    return Cluster(n=n, profile_dir=profile_dir, engines="sge", launcher_options=options)


class TestSGE(LauncherSuite):
    options: ClassVar[dict[str, Any]] = {"engines": "sge"}

    def test_a_signal_reaches_what_engines_do(self, cluster: Cluster, tmp_path: Path) -> None:
        with cluster, pytest.raises(ClusterError, match="sge cannot send signals"):
            cluster.signal_engines_sync(10)


class TestSGEOverNodes(VariantSuite):
    options: ClassVar[dict[str, Any]] = {
        "engines": "sge",
        "launcher_options": {"nodes": 2, "walltime": "10:00", "queue": "all.q"},
    }

    test_a_signal_reaches_what_engines_do = None  # type: ignore[assignment]


def test_jobs_have_what_was_asked_for(tmp_path: Path) -> None:
    def job_facts() -> dict[str, str]:
        import os
        import resource

        memory, _ = resource.getrlimit(resource.RLIMIT_AS)
        names = ("JOB_ID", "NSLOTS", "PE", "QUEUE")
        return {"memory": str(memory), **{name: os.environ.get(name, "") for name in names}}

    asked = {"nodes": 2, "cores": 2, "memory": "8GB", "queue": "all.q", "walltime": 600}
    with sge_cluster(tmp_path, 3, **asked) as rc:
        facts = rc[:].apply_sync(job_facts)
        by_job = sorted(facts, key=lambda each: each["JOB_ID"])
        assert [each["NSLOTS"] for each in by_job] == ["4", "4", "2"]
        assert {each["PE"] for each in facts} == {"smp"}
        assert {each["QUEUE"] for each in facts} == {"all.q"}
        assert isinstance(rc.cluster, Cluster)
        jobs = rc.cluster.engine_sets["1"].to_facts().details["jobs"].split()
        assert {each["JOB_ID"] for each in facts} == set(jobs)


def test_a_parallel_environment_can_be_chosen(tmp_path: Path) -> None:
    with sge_cluster(tmp_path, 2, parallel_environment="spare") as rc:
        assert rc[:].apply_sync(os.getenv, "PE") == ["spare"] * 2
    with pytest.raises(ClusterError, match=r"\"nosuch\" does not exist[^`]*`qconf -spl` lists"):
        sge_cluster(tmp_path, 2, parallel_environment="nosuch").start_cluster_sync()


def test_a_job_that_never_starts_says_why(tmp_path: Path) -> None:
    cluster = sge_cluster(tmp_path, 1, queue="closed.q")
    why = r'sge job \d+ waits: in the state qw; .*"closed.q@localhost" .* disabled'
    wait_until_timeouts_say(cluster, why)


def test_what_qsub_says_is_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=r"qsub failed .*unknown queue .nowhere"):
        sge_cluster(tmp_path, 1, queue="nowhere").start_cluster_sync()


def test_a_job_that_is_cancelled_behind_our_back_is_told(tmp_path: Path) -> None:
    cluster = sge_cluster(tmp_path, 1)
    with cluster as rc:
        engines = cluster.engine_sets["1"]
        result = rc[0].apply_async(time.sleep, TIMEOUT_S)
        subprocess.run(["qdel", engines.to_facts().details["jobs"]], check=True)
        with pytest.raises(EngineError):
            result.get(TIMEOUT_S)
        assert engines.wait(TIMEOUT_S)
        assert "with exit code 137" in engines.explain_end()


def test_what_fails_in_a_job_is_told(tmp_path: Path) -> None:
    cluster = sge_cluster(tmp_path, 1, python="/no/such/python")
    with pytest.raises(ClusterError, match="exit code 127") as caught:
        cluster.start_and_connect_sync()
    assert "/no/such/python" in str(caught.value)


def test_other_users_see_no_secret_in_a_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PARALLELZ_DATABASE_URL", "postgresql://ada:s3cret@db/history")
    monkeypatch.setenv("MY_TOKEN", "s3cret")
    cluster = sge_cluster(tmp_path, 1, queue="closed.q", export=["MY_*"])
    try:
        cluster.start_cluster_sync()
        job = cluster.engine_set.to_facts().details["jobs"]
        shown = subprocess.run(["qstat", "-j", job], capture_output=True, text=True, check=True)
        assert "PATH=" in shown.stdout
        assert "s3cret" not in shown.stdout
    finally:
        cluster.stop_cluster_sync()


def test_jobs_that_a_dead_cluster_has_left_are_cancelled(tmp_path: Path, monkeypatch) -> None:
    # Grid Engine keeps no record of a job that never started.
    monkeypatch.setattr("parallelz.launch.batch.queue.UNSEEN_GRACE_S", 0.0)
    cluster = sge_cluster(tmp_path, 1, directives=["#$ -h"])
    try:
        cluster.start_cluster_sync()
        cancel_jobs([cluster.engine_set.to_facts()], "login1")
        cluster.engine_set.queue.hurry()
        assert cluster.engine_set.wait(TIMEOUT_S)
    finally:
        cluster.stop_cluster_sync()


def test_the_template_of_the_manual_has_variables_and_a_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CONDA_DEFAULT_ENV", "astro")
    template = job_template("api/batch_systems.md", "Templates")
    setup = "echo to the log >&2"
    with sge_cluster(tmp_path, 2, template=template, walltime=600, setup=setup) as rc:
        assert rc[:].apply_sync(os.getenv, "CONDA_DEFAULT_ENV") == ["astro"] * 2
        assert rc[:].apply_sync(os.getenv, "NSLOTS") == ["2"] * 2
        assert "to the log" in (tmp_path / "log" / "engines-1" / "job-1.log").read_text()


def test_the_array_of_the_manual_runs_while_elements_wait_and_is_cancelled(
    tmp_path: Path,
) -> None:
    template = job_template("api/batch_systems.md", "Job arrays")
    template = template.replace("~/env/bin", sysconfig.get_path("scripts"))
    two_at_a_time = template.replace("#$ -o", "#$ -tc 2\n#$ -o")
    cluster = sge_cluster(tmp_path, 3, template=two_at_a_time)
    try:
        with cluster.start_cluster_sync().connect_client_sync() as rc:
            rc.wait_for_engines(2, timeout=TIMEOUT_S)
            assert sorted(rc[:].apply_sync(os.getenv, "SGE_TASK_ID")) == ["1", "2"]
        facts = cluster.engine_set.to_facts()
        assert state_of_jobs(facts) == "running"
    finally:
        cluster.stop_cluster_sync()
    listed = subprocess.run(["qstat", "-u", "*"], capture_output=True, text=True, check=True)
    assert facts.details["jobs"] not in [line.split()[0] for line in listed.stdout.splitlines()]
