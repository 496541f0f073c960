"""Engines as jobs of a real Slurm."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import pytest
from helpers_controllers import ControllerSuite, controller_process, wait_for_end
from helpers_daemons import need
from helpers_gate import wait_at
from helpers_launchers import (
    TIMEOUT_S,
    LauncherSuite,
    VariantSuite,
    wait_until,
    wait_until_timeouts_say,
)
from helpers_manual import activate_environment, job_template
from helpers_slurm import CPU_COUNT, Slurm, running_slurm
from helpers_warnings import wait_until_warned

import parallelz
from parallelz import Client, Cluster, ClusterError, ClusterWarning, EngineError, Pool
from parallelz.cli.common import DONE, FAILED
from parallelz.cli.ipclusterz import main
from parallelz.cluster import ClusterRunning
from parallelz.launch.batch import queue
from parallelz.launch.batch.slurm import SlurmEngines
from parallelz.launch.batch.system import Job
from parallelz.launch.cluster_file import cancel_jobs

pytestmark = pytest.mark.service


@pytest.fixture(scope="module")
def slurm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Slurm]:
    with running_slurm(tmp_path_factory.mktemp("slurm")) as running:
        yield running


@pytest.fixture(autouse=True)
def _configuration(slurm: Slurm, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in slurm.environment.items():
        monkeypatch.setenv(name, value)


def slurm_cluster(profile_dir: Path, n: int, **options: Any) -> Cluster:
    return Cluster(n=n, profile_dir=profile_dir, engines="slurm", launcher_options=options)


class TestSlurm(LauncherSuite):
    options: ClassVar[dict[str, Any]] = {"engines": "slurm"}


class TestSlurmOverNodes(VariantSuite):
    options: ClassVar[dict[str, Any]] = {
        "engines": "slurm",
        "launcher_options": {"nodes": 2, "walltime": "10:00", "queue": "main"},
    }


def test_jobs_have_what_was_asked_for(tmp_path: Path) -> None:
    def job_facts() -> dict[str, str]:
        import os

        names = ("SLURM_JOB_ID", "SLURM_CPUS_PER_TASK")
        return {name: os.environ.get(name, "") for name in names}

    with slurm_cluster(tmp_path, 3, nodes=2, cores=2) as rc:
        facts = rc[:].apply_sync(job_facts)
        by_job = sorted(facts, key=lambda each: each["SLURM_JOB_ID"])
        assert sorted(each["SLURM_CPUS_PER_TASK"] for each in by_job) == ["2", "4", "4"]
        assert isinstance(rc.cluster, Cluster)
        jobs = rc.cluster.engine_sets["1"].to_facts().details["jobs"].split()
        assert {each["SLURM_JOB_ID"] for each in facts} == set(jobs)


def test_a_job_is_followed_although_sbatch_timed_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sbatch = tmp_path / "sbatch"
    real = f'{shutil.which("sbatch")} "$@"'
    sbatch.write_text(f"#!/bin/sh\n{real} >/dev/null; echo Socket timed out >&2; exit 1\n")
    sbatch.chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with slurm_cluster(tmp_path / "my profile", 1) as rc:
        job_id = rc[0].apply_sync(os.getenv, "SLURM_JOB_ID")
        assert isinstance(rc.cluster, Cluster)
        assert rc.cluster.engine_sets["1"].to_facts().details["jobs"] == job_id


def test_an_array_outlives_its_first_element(slurm: Slurm, tmp_path: Path) -> None:
    template = "#!/bin/sh\n#SBATCH --array=1-3%1 -o /dev/null\n"
    template += "test $$SLURM_ARRAY_TASK_ID = 1 && exit 3\nsleep 600\n"
    cluster = slurm_cluster(tmp_path, 3, template=template)
    cluster.start_cluster_sync()
    try:
        job = cluster.engine_set.to_facts().details["jobs"]
        running = partial(slurm.run, "squeue", "-h", "-t", "running", "-o", "%i")
        slurm.wait_until(lambda: running() == f"{job}_2")
        assert SlurmEngines.queue.ask([job]) == {job: Job("running", "RUNNING")}
    finally:
        cluster.stop_cluster_sync()
    assert slurm.run("squeue", "-h", "-t", "pending,running") == ""


def test_a_pool_only_warns_if_its_job_cannot_be_cancelled(
    slurm: Slurm,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    fake_scancel = tmp_path / "scancel"
    fake_scancel.write_text("#!/bin/sh\necho Unable to contact slurm controller >&2; exit 1\n")
    fake_scancel.chmod(0o700)
    with monkeypatch.context() as outage:
        outage.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
        outage.setattr("parallelz.launch.batch.engines.REFUSAL_WAIT_S", 0)
        with Pool(1, cluster_options={"engines": "slurm"}) as pool:
            job = pool.apply(os.getenv, ["SLURM_JOB_ID"])
        pool.join()
    slurm.run("scancel", job)
    assert f"slurm has not cancelled the jobs {job}: scancel failed" in caplog.text
    slurm.wait_until(lambda: SlurmEngines.queue._thread is None)  # it has seen the job end


def test_a_cluster_of_jobs_can_be_looked_at(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with slurm_cluster(tmp_path, 2, nodes=2) as rc:
        assert isinstance(rc.cluster, Cluster)
        jobs = rc.cluster.engine_sets["1"].to_facts().details["jobs"]
        wait_until(rc, lambda: main(["status", f"--profile-dir={tmp_path}"]) == DONE)
        assert f"engines 1    running  jobs {jobs} " in capsys.readouterr().out
        subprocess.run(["scancel", jobs.split()[0]], check=True)
        wait_until(rc, lambda: main(["status", f"--profile-dir={tmp_path}"]) == FAILED)
        assert "1 ended, 1 running" in capsys.readouterr().out


def test_a_job_comes_with_the_tasks_and_goes_after_them(tmp_path: Path) -> None:
    def job_id(gate: Path) -> str:
        while not gate.exists():
            time.sleep(0.01)
        return os.environ["SLURM_JOB_ID"]

    def running() -> list[str]:
        command = ["squeue", "--noheader", "--format=%A"]
        return subprocess.run(
            command, check=True, capture_output=True, text=True
        ).stdout.split()

    cluster = Cluster(n=1, n_max=3, idle_timeout=1, profile_dir=tmp_path, engines="slurm")
    with cluster as rc:
        lv = rc.load_balanced_view()
        ar = lv.map_async(job_id, [tmp_path / "gate"] * 3)
        rc.wait_for_engines(3, timeout=TIMEOUT_S)
        (tmp_path / "gate").touch()
        first, _ = sorted(set(ar.get(TIMEOUT_S)), key=int)
        wait_until(rc, lambda: running() == [first])
        assert rc.ids == [0]


def test_a_job_that_never_starts_says_why(tmp_path: Path) -> None:
    cluster = slurm_cluster(tmp_path, 1, queue="closed")
    wait_until_timeouts_say(cluster, r"slurm job \d+ waits: PartitionDown")


def test_what_sbatch_says_is_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=r"sbatch failed .*invalid partition"):
        slurm_cluster(tmp_path, 1, queue="nowhere").start_cluster_sync()


@pytest.fixture
def _quick_queries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue, "PERIOD_MAX_S", 0.5)


def jobs_of(cluster: Cluster) -> str:
    return cluster.engine_set.to_facts().details["jobs"]


@pytest.mark.usefixtures("_quick_queries")
@pytest.mark.filterwarnings("ignore:tasks wait")
def test_a_cancelled_job_is_not_replaced_and_its_tasks_end(tmp_path: Path) -> None:
    cluster = slurm_cluster(tmp_path, 1)
    with cluster as rc:
        job = jobs_of(cluster)
        running = rc[0].apply_async(time.sleep, TIMEOUT_S)
        waiting = rc.load_balanced_view(retries=1).apply_async(time.sleep, TIMEOUT_S)
        subprocess.run(["scancel", job], check=True)
        with pytest.raises(EngineError):
            running.get(TIMEOUT_S)
        with pytest.raises(EngineError, match=rf"(?s)job {job} .*CANCELLED.*is not replaced"):
            waiting.get(TIMEOUT_S)
        assert jobs_of(cluster) == job


@pytest.mark.usefixtures("_quick_queries")
@pytest.mark.filterwarnings("ignore:tasks wait")
def test_a_preempted_job_is_replaced(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    cluster = slurm_cluster(tmp_path / "profile", 1)
    with cluster as rc:
        job = jobs_of(cluster)
        result = rc.load_balanced_view(retries=1).apply_async(wait_at, tmp_path / "gate")
        urgent = ["sbatch", "--partition=urgent", f"-c{CPU_COUNT}", "-o/dev/null", "--wrap=:"]
        subprocess.run(urgent, check=True)
        wait_until(rc, lambda: "replaces it" in caplog.text)
        (tmp_path / "gate").touch()
        assert result.get(TIMEOUT_S) is None
        assert f"job {job} " in caplog.text
        assert "PREEMPTED" in caplog.text


def test_a_task_does_not_start_in_a_job_that_ends_before_its_limit(tmp_path: Path) -> None:
    with slurm_cluster(tmp_path, 1, walltime="1:00", drain_s=5) as rc:
        view = rc.load_balanced_view()
        view.with_flags(max_runtime=600).apply_sync(time.sleep, 21)  # no job has that time
        late = view.with_flags(max_runtime=40).apply_async(int)
        short = view.with_flags(max_runtime=10).apply_async(int)
        wait_until_warned(late, "waits for the next job")
        assert short.get(TIMEOUT_S) == 0
        assert "waits for the next job" in rc.why(late)
        late.abort()


def test_options_beat_variables_and_a_hidden_job_is_followed_and_cancelled(
    slurm: Slurm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    variables = {"SBATCH_PARTITION": "closed", "SBATCH_TIMELIMIT": "5", "SBATCH_WAIT": "1"}
    variables |= {"SBATCH_ACCOUNT": "teaching", "SLURM_MEM_PER_CPU": "10"}
    variables |= {"SQUEUE_PARTITION": "main", "SCANCEL_PARTITION": "main"}
    cluster = slurm_cluster(tmp_path, 1, queue="lab", walltime="0-0:30")
    with monkeypatch.context() as patch:
        for name, value in variables.items():
            patch.setenv(name, value)
        with cluster as rc:
            job = jobs_of(cluster)
            assert rc[0].apply_sync(os.getenv, "SLURM_MEM_PER_CPU") is None
            system = SlurmEngines.system
            # Partitions are not hidden from root.
            listing = system.status_command([job], "root")
            environment = {**slurm.environment, "PATH": os.environ["PATH"]}
            as_user = partial(
                subprocess.check_output, user="nobody", env=environment, text=True
            )
            assert system.states(as_user(listing))[job].state == "running"
            assert job not in system.states(as_user([x for x in listing if x != "--all"]))
            wait_until(rc, lambda: not cluster.engine_set.why_waiting())
    shown = set(slurm.run("scontrol", "show", "job", job).split())
    assert shown >= {"Partition=lab", "TimeLimit=00:30:00", "Account=teaching"}
    assert "JobState=CANCELLED" in shown


def test_what_fails_in_a_job_is_told(tmp_path: Path) -> None:
    cluster = slurm_cluster(tmp_path, 1, python="/no/such/python")
    with pytest.raises(
        ClusterError, match=r"exit code 127 \(FAILED NonZeroExitCode\)"
    ) as caught:
        cluster.start_and_connect_sync()
    assert "/no/such/python" in str(caught.value)


@pytest.mark.usefixtures("_quick_queries")
@pytest.mark.filterwarnings("ignore:tasks wait")  # until there is another engine
def test_a_map_outlasts_two_walltimes(slurm: Slurm, tmp_path: Path) -> None:
    def square(directory: str, number: int) -> tuple[int, str]:
        """Take long until two jobs have used up their time."""
        job = os.environ["SLURM_JOB_ID"]
        Path(directory, f"job-{job}").touch()
        if len(list(Path(directory).glob("job-*"))) < 3:
            time.sleep(0.5)
        return number**2, job

    cluster = slurm_cluster(tmp_path / "profile", 1, walltime=60, drain_s=57)
    with cluster as rc:
        results = rc.load_balanced_view().map_async(square, [str(tmp_path)] * 40, range(40))
        squares, jobs = zip(*results.get(2 * TIMEOUT_S), strict=True)
        assert list(squares) == [number**2 for number in range(40)]
        assert len(set(jobs)) >= 3
        taken_up = Cluster.from_file(profile_dir=tmp_path / "profile")
        assert jobs_of(taken_up) == jobs_of(cluster) != jobs[0]
    assert slurm.run("squeue", "--noheader") == ""


@pytest.fixture
def allocation(slurm: Slurm, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Put this process into an allocation, as salloc does."""
    job = slurm.run("sbatch", "--parsable", "-n2", "-c2", "-o/dev/null", "--wrap=sleep 600")
    slurm.wait_until(lambda: slurm.run("squeue", "-h", "-j", job, "-o%T") == "RUNNING")
    monkeypatch.setenv("SLURM_JOB_ID", job)
    monkeypatch.setenv("SLURM_JOB_CPUS_PER_NODE", "4")
    yield job
    slurm.run("scancel", job)


@pytest.mark.usefixtures("allocation")
class TestSrun(LauncherSuite):
    options: ClassVar[dict[str, Any]] = {"engines": "srun"}

    test_a_set_is_restarted_with_the_same_options = None  # type: ignore[assignment]
    test_an_engine_that_is_killed_is_told_of = None  # type: ignore[assignment]


@pytest.mark.filterwarnings("ignore:tasks wait")
def test_tasks_end_with_their_allocation(allocation: str, tmp_path: Path) -> None:
    with Cluster(n=1, engines="srun", profile_dir=tmp_path) as rc:
        result = rc.load_balanced_view(retries=1).apply_async(time.sleep, TIMEOUT_S)
        subprocess.run(["scancel", allocation], check=True)
        with pytest.raises(EngineError, match="no job is left to start others: srun"):
            result.get(TIMEOUT_S)


def test_a_batch_script_fills_its_allocation_without_a_new_job(
    slurm: Slurm, tmp_path: Path
) -> None:
    program = tmp_path / "overnight.py"
    program.write_text(f"""#!{sys.executable}
import json, os, parallelz
options = {{"engines": "srun", "launcher_options": {{"cores": 2}}}}
with parallelz.Cluster(profile_dir={str(tmp_path)!r}, **options) as rc:
    names = ("SLURM_JOB_ID", "SLURMD_NODENAME", "OMP_NUM_THREADS")
    print(json.dumps(rc[:].apply_sync(lambda: [os.environ[name] for name in names])))
""")
    output = tmp_path / "output"
    sizes = ["--partition=both", "--nodes=2", "--ntasks-per-node=2", "--cpus-per-task=1"]
    job = slurm.run("sbatch", "--parsable", *sizes, f"--output={output}", str(program))
    slurm.wait_until(lambda: slurm.run("squeue", "--noheader") == "")
    assert sorted(json.loads(output.read_text())) == [
        [job, "localhost", "2"],
        [job, "second", "2"],
    ]


SEEDED = """
import os, posix, random, time, numpy, parallelz

def draw(item):
    # Each item needs its own engine. The cache would take os.access for reading an input.
    os.mkdir(f"begun-{item}")
    while not posix.access(f"begun-{1 - item}", os.F_OK):
        time.sleep(0.05)
    return random.random(), numpy.random.random()

print(parallelz.map(draw, range(2), n=2, seed=1, cache="cache", progress=False))
"""


def test_a_script_draws_the_same_on_two_nodes_and_needs_no_job_once_cached(
    slurm: Slurm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def job_nodes() -> dict[str, str]:
        listed = slurm.run("squeue", "--noheader", "--states=all", "--format=%i:%N")
        return dict(line.split(":") for line in listed.split())

    def numbers_and_nodes() -> tuple[bytes, list[str]]:
        earlier = job_nodes()
        argv = [sys.executable, "sweep.py"]
        numbers = subprocess.check_output(argv, cwd=tmp_path, timeout=2 * TIMEOUT_S)
        slurm.wait_until(lambda: slurm.run("squeue", "--noheader") == "")
        return numbers, sorted(node for job, node in job_nodes().items() if job not in earlier)

    pytest.importorskip("numpy")
    (tmp_path / "sweep.py").write_text(SEEDED)
    numbers, nodes = numbers_and_nodes()
    assert nodes == []
    for name in ("cache", "begun-0", "begun-1"):
        shutil.rmtree(tmp_path / name)
    apart = {"nodes": 2, "queue": "both", "directives": ["--exclusive"]}
    options = {"engines": "slurm", "launcher_options": apart, "hwm": 1}
    monkeypatch.setenv("PARALLELZ_MAP_OPTIONS", json.dumps(options))
    assert numbers_and_nodes() == (numbers, ["localhost", "second"])
    assert numbers_and_nodes() == (numbers, [])


def test_a_sweep_in_jobs_gives_the_rows_of_threads_and_can_be_looked_at(tmp_path: Path) -> None:
    def draw(rate: float, rep: int) -> float:
        return rate + parallelz.rng().random()

    pytest.importorskip("numpy")
    grid = {"rate": [0.5, 0.1], "rep": range(2)}
    sweep = partial(parallelz.sweep, draw, grid, seed=1, n=1, progress=False)
    in_jobs = partial(sweep, cache=tmp_path, cluster_options={"engines": "slurm"})
    assert in_jobs() == sweep(context="threads") == in_jobs(compute=False)


IMPATIENT = (
    "import parallelz.launch.batch.controller as b;"
    " b.OWNER_HEARTBEAT_PERIOD_S, b.OWNER_SILENCE_S = 0.1, 2;"
)


class TestSlurmController(ControllerSuite):
    options: ClassVar[dict[str, Any]] = {"controller": "slurm"}
    section = "SlurmController"
    prelude = IMPATIENT


class TestAllInSlurm(ControllerSuite):
    options: ClassVar[dict[str, Any]] = {
        "controller": "slurm",
        "controller_launcher_options": {"walltime": "10:00"},
        "engines": "slurm",
    }
    section = "SlurmController"
    prelude = IMPATIENT

    @property
    def arguments(self) -> list[str]:
        return [*super().arguments, "--engines=slurm"]


def controller_job(profile_dir: Path, **options: Any) -> Cluster:
    return Cluster(
        1, profile_dir=profile_dir, controller="slurm", controller_launcher_options=options
    )


def test_a_controller_that_never_starts_says_why(tmp_path: Path) -> None:
    cluster = controller_job(tmp_path, queue="closed")
    cluster.engine_timeout = 5.0
    with pytest.raises(ClusterError, match=r"ready in 5 s: slurm job \d+ waits: PartitionDown"):
        cluster.start_and_connect_sync()
    assert list((tmp_path / "security").iterdir()) == []
    assert "PENDING" not in subprocess.check_output(["squeue", "-h", "-o", "%T"], text=True)


def test_what_fails_in_the_job_of_a_controller_is_told(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=r"(?s)127.*no/such/python"):
        controller_job(tmp_path, python="/no/such/python").start_and_connect_sync()
    assert list((tmp_path / "security").iterdir()) == []


def test_a_controller_whose_job_is_cancelled_behind_our_back_is_told(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with controller_job(tmp_path) as rc:
        assert isinstance(rc.cluster, Cluster)
        controller = rc.cluster.controller
        assert controller is not None
        subprocess.run(["scancel", controller.to_facts().details["jobs"]], check=True)
        assert controller.wait(TIMEOUT_S)
        assert "CANCELLED" in controller.explain_end()


def test_a_controller_in_a_job_outlives_us(tmp_path: Path) -> None:
    code = f"""
import parallelz
cluster = parallelz.Cluster(
    2, profile_dir={str(tmp_path)!r}, controller="slurm", engines="slurm", shutdown_atexit=False
)
with cluster.start_cluster_sync().connect_client_sync() as rc:
    cluster.wait_for_engines_sync(rc, 2)
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=TIMEOUT_S)
    controller = controller_process(tmp_path)
    cluster = Cluster.from_file(profile_dir=tmp_path)
    with cluster.connect_client_sync() as rc:
        assert rc[:].apply_sync(abs, -1) == [1, 1]
    with pytest.raises(ClusterRunning):
        Cluster(1, profile_dir=tmp_path, cluster_id="").start_cluster_sync()
    cluster.stop_cluster_sync()
    wait_for_end(controller)
    assert list((tmp_path / "security").iterdir()) == []


def test_a_job_that_starts_too_late_touches_nothing(tmp_path: Path) -> None:
    cluster = controller_job(tmp_path / "late", queue="closed")
    cluster.engine_timeout = 1.0
    with pytest.raises(ClusterError):
        cluster.start_cluster_sync()
    script = tmp_path / "late" / "log" / "controller" / "job-1.sh"
    with Cluster(1, profile_dir=tmp_path / "late") as rc:
        done = subprocess.run(["sh", script], capture_output=True, text=True, check=False)
        assert done.returncode == 1
        assert "the cluster was stopped before" in done.stderr
        assert rc[0].apply_sync(abs, -1) == 1


def test_jobs_that_a_dead_cluster_has_left_are_cancelled(tmp_path: Path) -> None:
    cluster = slurm_cluster(tmp_path, 1, directives=["#SBATCH --hold"])
    try:
        cluster.start_cluster_sync()
        cancel_jobs([cluster.engine_set.to_facts()], "login1")
        cluster.engine_set.queue.hurry()
        assert cluster.engine_set.wait(TIMEOUT_S)
    finally:
        cluster.stop_cluster_sync()


def test_a_pool_runs_in_jobs_and_leaves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, slurm: Slurm
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    options = {"engines": "slurm", "launcher_options": {"walltime": "10:00"}}
    with Pool(2, os.putenv, ("A", "b"), maxtasksperchild=2, cluster_options=options) as pool:
        assert pool._processes == 2
        found = pool.map(lambda _: (os.getenv("SLURM_JOB_ID"), os.getpid()), range(6))
        with pytest.raises(EngineError):
            pool.apply(os._exit, [1])
    assert all(job for job, _ in found)
    assert len({pid for _, pid in found}) >= 3
    assert slurm.run("squeue", "-h", "-t", "pending,running") == ""
    assert not list(tmp_path.iterdir())


def test_the_wait_for_all_engines_reports_a_queued_job_and_ends_with_it(
    tmp_path: Path,
    slurm: Slurm,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("parallelz.launch.launcher.QUEUE_NOTICE_S", 0.0)
    cluster = slurm_cluster(tmp_path, 1)
    with cluster as rc:
        cluster.start_engines_sync(1, launcher_options={"directives": ["--begin=now+1hour"]})
        with pytest.raises(TimeoutError, match="2 engines not ready"):
            rc.wait_for_engines(timeout=0.5)
        with (
            Client(profile_dir=tmp_path, cluster_id=cluster.cluster_id) as plain,
            pytest.warns(ClusterWarning, match="1 of 2 engines.*the others are queued"),
        ):
            plain.wait_for_engines(timeout=TIMEOUT_S)
        arrival = rc.wait_for_engines(block=False)
        wait_until(rc, lambda: "1 of 2 engines have joined" in caplog.text)
        assert not arrival.done()
        queued = slurm.run("squeue", "-h", "-t", "PD", "-o", "%i").split()
        with pytest.warns(ClusterWarning, match="only 1 of 2 engines"):  # noqa: PT031
            slurm.run("scancel", *queued)
            arrival.result(TIMEOUT_S)


def test_the_mpi_template_of_the_manual_gives_ranks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def total(x: int) -> int:
        from mpi4py import MPI

        return MPI.COMM_WORLD.allreduce(x)

    pytest.importorskip("mpi4py", reason="mpi4py is not installed")
    need(("mpiexec",), "openmpi-bin")
    activate_environment(monkeypatch)
    monkeypatch.setenv("OMPI_ALLOW_RUN_AS_ROOT", "1")
    monkeypatch.setenv("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1")
    with slurm_cluster(tmp_path, 2, template=job_template("hosts.md", "MPI")) as rc:
        assert rc[:].apply_async(total, 1).get(TIMEOUT_S) == [2, 2]
        assert rc[:]["mpi_rank"] == [0, 1]


def test_each_item_of_a_map_has_its_own_needs(slurm: Slurm, tmp_path: Path) -> None:
    def facts(size: int) -> tuple[int, int, bool, float]:
        (tmp_path / f"started-{size}").touch()
        return size, parallelz.cores(), "SLURM_JOB_ID" in os.environ, time.time()

    where = {"engines": "slurm", "launcher_options": {"cores": 2, "memory": "500MB"}}
    options: dict[str, Any] = {"n": 1, "cluster_options": where, "priority": float}
    with pytest.raises(parallelz.ImpossibleDependency, match="a job on") as caught:
        parallelz.map(facts, [1, 90, 2], memory=lambda size: f"{size}0MB", **options)
    assert "Arguments of item 1: 90" in caught.value.__notes__
    assert not [*tmp_path.glob("started-*")]
    found = parallelz.map(
        facts, [1, 3, 2], memory=lambda size: f"{size}0MB", cores=lambda k: k % 2 + 1, **options
    )
    assert [each[:3] for each in found] == [(1, 2, True), (3, 2, True), (2, 1, True)]
    assert [each[0] for each in sorted(found, key=lambda each: each[3])] == [3, 2, 1]
    assert slurm.run("squeue", "--noheader") == ""
