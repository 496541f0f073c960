"""Engines as jobs of batch systems that cannot run here, by fakes of their commands."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any, ClassVar

import pytest
from helpers_controllers import ControllerSuite, wait_for
from helpers_launchers import TIMEOUT_S, LauncherSuite, N, wait_until, wait_until_timeouts_say
from helpers_manual import activate_environment
from helpers_variants import extended

from parallelz import Cluster, ClusterError, EngineError, settings
from parallelz.client.interop.register_joblib import _find_view
from parallelz.launch.batch import engines as batch
from parallelz.launch.batch import queue as batch_queue
from parallelz.launch.batch.queue import FAILURES_MAX, BatchQueue
from parallelz.launch.launcher import LaunchContext, controller_launcher, engine_launcher

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.linux(reason="the fake batch systems read /proc"),
]

FAKE = Path(__file__).parents[2] / "support" / "fake_batch.py"
COMMANDS = ("qsub", "qstat", "qdel", "qsig", "qacct", "bsub", "bjobs", "bkill")
COMMANDS += ("condor_submit", "condor_q", "condor_rm", "condor_history")
SYSTEMS = ("pbs", "sge", "lsf", "htcondor")


@pytest.fixture
def fake(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Put the fakes on the path; return the directory whose files make them misbehave."""
    programs, state = tmp_path / "bin", tmp_path / "fake"
    programs.mkdir()
    state.mkdir()
    for name in COMMANDS:
        program = programs / name
        program.write_text(f"#!{sys.executable} -SE\n" + FAKE.read_text())
        program.chmod(0o700)
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    return state


def fresh_queue(monkeypatch: pytest.MonkeyPatch, name: str, fake: Path | None = None) -> None:
    """Let the test have a queue of its own, which nobody has made fail before."""
    if fake is not None:
        (fake / "system").write_text(name)
    engines = engine_launcher(name)
    queue = BatchQueue(engines.system)  # type: ignore[attr-defined]
    monkeypatch.setattr(engines, "queue", queue)
    monkeypatch.setattr(controller_launcher(name), "queue", queue)
    monkeypatch.setattr(batch_queue, "SUBMIT_PERIOD_S", 0.0)
    monkeypatch.setattr(batch_queue, "PERIOD_FIRST_S", 0.05)
    monkeypatch.setattr(batch_queue, "PERIOD_MAX_S", 0.25)


class _Fake(LauncherSuite):
    name: ClassVar[str]

    @pytest.fixture(autouse=True)
    def _system(self, fake: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        fresh_queue(monkeypatch, self.name, fake)


class _LikeOthers(_Fake):
    """For all systems but the first: engines and their controller are submitted and used.

    What else depends on the commands of a system is tested without a cluster, below.
    """

    test_a_set_is_restarted_with_the_same_options = None  # type: ignore[assignment]
    test_another_process_takes_a_cluster_up_and_stops_it = None  # type: ignore[assignment]
    test_a_supervisor_that_is_killed_is_replaced_with_its_engines = None  # type: ignore[assignment]
    test_an_engine_that_is_killed_is_told_of = None  # type: ignore[assignment]


class _AlsoReal(_LikeOthers):
    """For systems that cannot send signals, and whose real daemons run the whole suite."""

    test_engines_and_replacements_inherit_preloaded_modules = None  # type: ignore[assignment]
    test_a_signal_reaches_what_engines_do = None  # type: ignore[assignment]


@pytest.mark.extended
class TestPBS(_Fake):
    """By default, `TestLSF` has engines in jobs, and this suite runs with local ones."""

    name = "pbs"
    options: ClassVar[dict[str, Any]] = {"engines": "pbs", "launcher_options": {"nodes": 2}}

    def test_a_signal_reaches_what_engines_do(self, cluster: Cluster, tmp_path: Path) -> None:
        with cluster, pytest.raises(ClusterError, match="pbs cannot send signals"):
            cluster.signal_engines_sync(10)


class TestLSF(_LikeOthers):
    name = "lsf"
    options: ClassVar[dict[str, Any]] = {"controller": "lsf", "engines": "lsf"}

    test_engines_are_what_they_were_told_to_be = None  # type: ignore[assignment]


@pytest.mark.extended
class TestSGE(_AlsoReal):
    name = "sge"
    options: ClassVar[dict[str, Any]] = {"controller": "sge", "engines": "sge"}

    test_engines_are_what_they_were_told_to_be = None  # type: ignore[assignment]


@pytest.mark.extended
class TestHTCondor(_AlsoReal):
    """Its scripts are quoted in a way of their own."""

    name = "htcondor"
    options: ClassVar[dict[str, Any]] = {"controller": "htcondor", "engines": "htcondor"}


@pytest.mark.extended
class TestPBSController(ControllerSuite):
    """By default, `TestLSF` has a controller in a job, and this suite runs with a local one."""

    section = "PBSController"
    options: ClassVar[dict[str, Any]] = {"controller": "pbs", "engines": "pbs"}
    prelude = (
        "import parallelz.launch.batch.controller as b;"
        " b.OWNER_HEARTBEAT_PERIOD_S, b.OWNER_SILENCE_S = 0.1, 2;"
    )

    @pytest.fixture(autouse=True)
    def _system(self, fake: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        fresh_queue(monkeypatch, "pbs", fake)


@pytest.mark.parametrize("name", SYSTEMS)
def test_all_that_the_commands_of_a_system_say_is_understood(
    name: str, fake: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fresh_queue(monkeypatch, name, fake)
    monkeypatch.setattr(batch, "REFUSAL_WAIT_S", 0.1)
    monkeypatch.setattr(batch_queue, "UNSEEN_GRACE_S", 0.1)
    (fake / "hold").write_text("nobody has so much memory here")
    place = LaunchContext(tmp_path, "", None)
    jobs, lost = (engine_launcher(name)(place, 1, set_id=set_id) for set_id in "12")
    jobs.start()
    facts = jobs.to_facts()
    assert batch.state_of_jobs(facts) == ("held" if name == "htcondor" else "waiting")
    why = {"sge": "in the state qw; .*so much memory", "htcondor": "is held, .*so much memory"}
    wait_for(lambda: re.search(why.get(name, "so much memory"), jobs.why_waiting()) is not None)
    if name != "lsf":
        with pytest.raises(ClusterError, match=f"{name} cannot send signals"):
            jobs.signal(signal.SIGUSR1)
    for switch in ("fail", "garbage"):
        (fake / switch).write_text("the server is on holiday")
        assert batch.state_of_jobs(facts) == "unknown"
        (fake / switch).unlink()
    (fake / "refuse").write_text("these are not yours")
    with pytest.raises(ClusterError, match=r"has not cancelled the jobs 1.*: .* not yours"):
        jobs.stop()
    (fake / "refuse").unlink()
    jobs.stop()
    assert jobs.state == "after"
    assert batch.state_of_jobs(facts) in {"ended", "unknown"}  # where nothing is kept
    lost.start()
    (fake / "lose").touch()
    assert lost.wait(TIMEOUT_S)
    assert "no longer knows it" in lost.explain_end()


@pytest.fixture
def cluster(
    request: pytest.FixtureRequest, fake: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Cluster:
    name = getattr(request, "param", "pbs")
    fresh_queue(monkeypatch, name, fake)
    return Cluster(n=1, profile_dir=tmp_path / "profile", store="none", engines=name)


@pytest.mark.parametrize("cluster", ["pbs", *extended("htcondor")], indirect=True)
def test_a_job_has_the_variables_it_needs_and_nobody_sees_the_others(
    cluster: Cluster, fake: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def variables() -> dict[str, str]:
        return dict(os.environ)

    monkeypatch.setenv("PARALLELZ_DATABASE_URL", "postgresql://ada:s3cret@db/history")
    monkeypatch.setenv("MY_TOKEN", "hidden")
    monkeypatch.setenv("OMP_NUM_THREADS", "3")
    monkeypatch.setenv("MY_DATA", "of several\nlines, 'quoted'")
    options = {"export": ["MY_D*"], "environment": {"COLOUR": "s3cret blue"}}
    name = (fake / "system").read_text()
    with Cluster(
        n=1, profile_dir=cluster.profile_dir, engines=name, launcher_options=options
    ) as rc:
        found = rc[0].apply_sync(variables)
        submitted = (fake / "1" / "script").read_text() + (fake / "1" / "variables").read_text()
        (private,) = (cluster.profile_dir / "security" / "jobs").iterdir()
        assert private.stat().st_mode & 0o777 == 0o600
    assert found["MY_DATA"] == "of several\nlines, 'quoted'"
    assert (found["COLOUR"], found["OMP_NUM_THREADS"]) == ("s3cret blue", "3")
    assert "PARALLELZ_DATABASE_URL" not in found
    assert ("MY_TOKEN" in found) == ("MY_TOKEN" in submitted) == (name == "slurm")
    assert "s3cret" not in submitted
    assert not private.exists()


def test_a_queued_controller_is_mentioned_once(
    fake: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    fresh_queue(monkeypatch, "pbs", fake)
    monkeypatch.setattr("parallelz.launch.launcher.QUEUE_NOTICE_S", 0.0)
    (fake / "hold").write_text("all nodes are busy")
    cluster = Cluster(profile_dir=tmp_path / "profile", controller="pbs", engine_timeout=2)
    with pytest.raises(ClusterError, match="did not get ready"):
        cluster.start_controller_sync()
    assert caplog.text.count("Still in the queue: pbs job 1") == 1


def test_a_job_that_never_starts_says_why(cluster: Cluster, fake: Path) -> None:
    (fake / "hold").write_text("nobody has so much memory here")
    wait_until_timeouts_say(cluster, r"job 1.* waits: .*so much memory")


def test_all_that_can_be_stopped_is_if_jobs_are_not_cancelled(
    cluster: Cluster, fake: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch, "REFUSAL_WAIT_S", 0.1)
    (fake / "hold").write_text("later")
    cluster.start_cluster_sync()
    added = cluster.start_engines_sync(1, engines="local")
    jobs, local = cluster.engine_sets["1"], cluster.engine_sets[added]
    controller = cluster.controller
    assert controller is not None
    (fake / "refuse").write_text("these are not yours")
    with pytest.raises(ClusterError, match=r"has not cancelled the jobs 1.*: .* not yours"):
        cluster.stop_cluster_sync()
    assert [controller.state, local.state, jobs.state] == ["after", "after", "running"]
    assert not settings.cluster_file(cluster.profile_dir, cluster.cluster_id).exists()
    (fake / "refuse").unlink()
    cluster.stop_cluster_sync()
    assert jobs.state == "after"
    assert cluster.engine_sets == {}


def test_a_job_that_is_lost_has_ended(
    cluster: Cluster, fake: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch_queue, "UNSEEN_GRACE_S", 0.5)
    with cluster as rc:
        engines = cluster.engine_sets["1"]
        wait_until(rc, lambda: not engines.why_waiting())  # it was listed
        (fake / "lose").touch()
        assert engines.wait(TIMEOUT_S)
        assert "no longer knows it" in engines.explain_end()
        (fake / "lose").unlink()
        rc.shutdown()  # the system has forgotten it, and we have not


def test_engines_outlive_a_queue_that_does_not_work(cluster: Cluster, fake: Path) -> None:
    with cluster as rc:
        queue = type(cluster.engine_sets["1"]).queue  # type: ignore[attr-defined]
        (fake / "fail").write_text("the server is on holiday")
        queue.hurry()
        give_up_s = time.monotonic() + TIMEOUT_S
        while not queue.is_open:
            assert time.monotonic() < give_up_s
            queue.hurry()
            threading.Event().wait(0.1)
        assert cluster.engine_sets["1"].state == "running"
        assert rc[0].apply_sync(lambda: 1) == 1
        with pytest.raises(ClusterError, match=r"does not answer: .*holiday"):
            cluster.start_engines_sync(1)
        (fake / "fail").unlink()
        queue.hurry()
        give_up_s = time.monotonic() + TIMEOUT_S
        while queue.is_open:
            assert time.monotonic() < give_up_s
            threading.Event().wait(0.1)
        cluster.start_engines_sync(1)
        rc.wait_for_engines(2, timeout=TIMEOUT_S)


def test_the_first_failure_of_a_submission_is_told(cluster: Cluster, fake: Path) -> None:
    (fake / "fail").write_text("no such project")
    with pytest.raises(ClusterError, match="failed with exit code 1: no such project"):
        cluster.start_cluster_sync()
    assert FAILURES_MAX > 1


def test_where_no_jobs_can_be_submitted_it_is_said(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fresh_queue(monkeypatch, "lsf")
    cluster = Cluster(n=N, profile_dir=tmp_path, store="none", engines="lsf")
    with pytest.raises(ClusterError, match="there is no program 'bsub' on this host"):
        cluster.start_cluster_sync()


@pytest.mark.filterwarnings("ignore:there are no engines")
@pytest.mark.parametrize("n_max", [None, 2])
def test_tasks_end_with_the_cause_if_jobs_keep_failing(
    fake: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, n_max: int | None
) -> None:
    fresh_queue(monkeypatch, "pbs", fake)
    monkeypatch.setattr("parallelz.cluster.scaling.job_replacement.POLL_PERIOD_S", 0.1)
    monkeypatch.setattr("parallelz.cluster.scaling.job_replacement.GRACE_S", 0.0)
    monkeypatch.setattr("parallelz.cluster.scaling.autoscaler.POLL_PERIOD_S", 0.1)
    options = {"setup": "echo no such module; exit 3", "resubmit_limit": 1}
    cluster = Cluster(
        n=1, n_max=n_max, profile_dir=tmp_path / "p", engines="pbs", launcher_options=options
    )
    try:
        with cluster.start_cluster_sync().connect_client_sync() as rc:
            result = rc.load_balanced_view().apply_async(abs, -1)
            with pytest.raises(EngineError, match=r"(?s)exit code 3.*no such module") as caught:
                result.get(TIMEOUT_S)
    finally:
        cluster.stop_cluster_sync()
    assert "2 jobs in a row have failed" in str(caught.value)
    assert sum(path.is_dir() for path in fake.iterdir()) <= 3


@pytest.mark.filterwarnings("ignore:no engine has")
def test_tasks_that_need_a_lost_set_end_while_other_engines_run(fake, tmp_path, monkeypatch):
    fresh_queue(monkeypatch, "pbs", fake)
    monkeypatch.setattr("parallelz.cluster.scaling.job_replacement.POLL_PERIOD_S", 0.1)
    monkeypatch.setattr("parallelz.cluster.scaling.job_replacement.GRACE_S", 0.0)
    options = {"setup": "echo no such module; exit 3", "resubmit_limit": 0}
    cluster = Cluster(n=1, profile_dir=tmp_path / "p", store="none", controller_ip="127.0.0.1")
    with cluster as rc:
        cluster.start_engines_sync(1, engines="pbs", labels=["big"], launcher_options=options)
        result = rc.load_balanced_view(labels=["big"]).apply_async(abs, -1)
        with pytest.raises(EngineError, match=r"(?s)label 'big'.*no such module"):
            result.get(TIMEOUT_S)
        assert rc.load_balanced_view().apply_sync(abs, -1) == 1


@pytest.mark.filterwarnings("ignore:there are no engines")
def test_adaptive_scaling_gives_up_if_jobs_are_refused(fake, tmp_path, monkeypatch):
    def refuse(*_):
        raise batch_queue.QueueError("the budget is used up")

    fresh_queue(monkeypatch, "pbs", fake)
    monkeypatch.setattr("parallelz.cluster.scaling.autoscaler.POLL_PERIOD_S", 0.1)
    monkeypatch.setattr("parallelz.system.backoff.PAUSE_MIN_S", 0.1)
    options = {"setup": "exit 3", "resubmit_limit": 1}
    cluster = Cluster(
        n=1, n_max=2, profile_dir=tmp_path / "p", engines="pbs", launcher_options=options
    )
    try:
        with cluster.start_cluster_sync().connect_client_sync() as rc:
            monkeypatch.setattr(BatchQueue, "submit", refuse)
            with pytest.raises(EngineError, match="was refused: the budget is used up"):
                rc.load_balanced_view().apply_async(abs, -1).get(TIMEOUT_S)
    finally:
        cluster.stop_cluster_sync()


@pytest.mark.filterwarnings("ignore:there are no engines", "ignore:tasks wait")
def test_a_job_is_replaced_after_a_limit_that_only_it_knows(fake, tmp_path, monkeypatch):
    fresh_queue(monkeypatch, "pbs", fake)
    monkeypatch.setattr("parallelz.cluster.scaling.job_replacement.POLL_PERIOD_S", 0.1)
    # The first job learns of its end as from a partition of Slurm, and is soon due to drain.
    limit = (
        f"mkdir {tmp_path}/first && export SLURM_JOB_END_TIME=$(($(date +%s) + 603)) || true"
    )
    options = {"setup": limit, "drain_s": 600}
    cluster = Cluster(
        1, profile_dir=tmp_path / "p", store="none", engines="pbs", launcher_options=options
    )
    try:
        with cluster.start_cluster_sync().connect_client_sync() as rc:
            lv = rc.load_balanced_view()
            wait_for(lambda: not lv.apply_async(os.getenv, "SLURM_JOB_END_TIME").get(TIMEOUT_S))
    finally:
        cluster.stop_cluster_sync()
    assert sum(path.is_dir() for path in fake.iterdir()) == 2


def test_a_failed_line_of_setup_is_one_warning_and_the_job_goes_on(fake, tmp_path, monkeypatch):
    fresh_queue(monkeypatch, "pbs", fake)
    options = {"setup": "no-such-program\nexport READY=yes"}
    cluster = Cluster(
        2, profile_dir=tmp_path / "p", store="none", engines="pbs", launcher_options=options
    )
    with (
        pytest.warns(UserWarning, match=r"no-such-program\n.*not found") as caught,
        cluster as rc,
    ):
        assert rc[:].apply_sync(os.getenv, "READY") == ["yes"] * 2
    assert sum("setup failed" in str(each.message) for each in caught) == 1


@pytest.mark.filterwarnings("ignore:there are no engines")
def test_joblib_does_not_take_the_client_that_reports_a_queued_job(fake, tmp_path, monkeypatch):
    fresh_queue(monkeypatch, "pbs", fake)
    (fake / "hold").write_text("all nodes are busy")
    cluster = Cluster(1, profile_dir=tmp_path / "p", store="none", engines="pbs")
    try:
        with cluster.start_cluster_sync().connect_client_sync() as rc:
            monkeypatch.setattr("parallelz.launch.launcher.QUEUE_NOTICE_S", 0.0)
            result = rc.load_balanced_view().apply_async(abs, -1)
            wait_for(lambda: "all nodes are busy" in rc.why(result))
            assert _find_view()[0].client is rc  # the other one closes when the job starts
            result.abort()
    finally:
        cluster.stop_cluster_sync()


def test_pbs_grants_the_requests_in_directives(
    fake: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fresh_queue(monkeypatch, "pbs", fake)
    (fake / "hold").write_text("later")
    directives = ["-l select=1:ncpus=4:mem=3gb", "-l place=excl,walltime=9:00:00"]
    options = {"walltime": "1:00:00", "directives": directives}
    jobs = engine_launcher("pbs")(
        LaunchContext(tmp_path, "", None), 2, launcher_options=options
    )
    jobs.start()
    shown = subprocess.check_output(["qstat", "-f", "1.server"], text=True)
    jobs.stop()
    assert "Resource_List.select = 1:ncpus=4:mem=3gb\n" in shown
    assert "Resource_List.walltime = 9:00:00\n" in shown


def test_an_array_of_pbs_is_followed_and_cancelled(
    fake: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fresh_queue(monkeypatch, "pbs", fake)
    activate_environment(monkeypatch)
    lines = ["#!/bin/sh", "#PBS -J 1-${n}", '#PBS -o "${log}"']
    options = {"template": "\n".join([*lines, 'ipenginez -n 1 --profile-dir="${profile_dir}"'])}
    cluster = Cluster(n=2, profile_dir=tmp_path / "p", engines="pbs", launcher_options=options)
    with cluster as rc:
        assert sorted(rc[:].apply_sync(os.getenv, "PBS_ARRAY_INDEX")) == ["1", "2"]
        jobs = cluster.engine_set
        assert jobs.to_facts().details["jobs"] == "1[].server"
        assert batch.state_of_jobs(jobs.to_facts()) == "running"
        jobs.stop()
        wait_until(rc, lambda: not rc.ids)
        assert batch.state_of_jobs(jobs.to_facts()) == "ended"
