"""The commands of a batch system that fail, hang or are not there."""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace

import msgspec
import psutil
import pytest

from parallelz.errors import ClusterError
from parallelz.launch.batch import queue as batch_queue
from parallelz.launch.batch.engines import BatchEngines
from parallelz.launch.batch.htcondor import HTCondorEngines
from parallelz.launch.batch.pbs import PBS, PBSEngines
from parallelz.launch.batch.queue import FAILURES_MAX, BatchQueue, QueueError
from parallelz.launch.batch.slurm import Slurm, SlurmEngines
from parallelz.launch.batch.system import Job
from parallelz.launch.launcher import LaunchContext

pytestmark = pytest.mark.posix(reason="Windows has only the local launcher")

TIMEOUT_S = 20

LISTED = "printf 'Job Id: 1.s\\n    job_state = R\\nJob Id: 2.s\\n    job_state = R\\n'"
GONE = "echo 'qstat: Unknown Job Id 1.s' >&2; exit 153"


class Programs:
    """Shell commands that stand for those of PBS."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def write(self, **bodies: str) -> None:
        for name, body in bodies.items():
            made = self._directory / f".{name}"
            made.write_text(f"#!/bin/sh\n{body}\n")
            made.chmod(0o700)
            made.replace(self._directory / name)  # never half a program

    def forbid(self, name: str) -> None:
        """Leave a file that may be executed, and is no program."""
        (self._directory / name).write_bytes(b"\0")


class Held:
    """A set with some jobs, which notes when all have ended."""

    def __init__(self, *job_ids: str) -> None:
        self.jobs = dict.fromkeys(job_ids, Job("waiting"))
        self.ended = threading.Event()

    is_stopping = False

    @property
    def open_jobs(self) -> Sequence[str]:
        return [job_id for job_id, job in self.jobs.items() if job.state != "ended"]

    def take(self, job_id: str, job: Job) -> None:
        self.jobs[job_id] = job
        if not self.open_jobs:
            self.ended.set()


@pytest.fixture
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Programs:
    directory = tmp_path / "bin"
    directory.mkdir()
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")
    monkeypatch.setattr(batch_queue, "SUBMIT_PERIOD_S", 0.0)
    monkeypatch.setattr(batch_queue, "PERIOD_FIRST_S", 0.02)
    monkeypatch.setattr(batch_queue, "PERIOD_MAX_S", 0.1)
    monkeypatch.setattr(batch_queue, "UNSEEN_GRACE_S", 0.0)
    return Programs(directory)


@pytest.fixture
def engines(
    programs: Programs, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> BatchEngines:
    monkeypatch.setattr(PBSEngines, "queue", BatchQueue(PBS()))
    (tmp_path / "log").mkdir()
    programs.write(qsub='echo "$(basename "$1" | tr -dc 0-9).s"', qstat=LISTED, qdel="exit 0")
    return PBSEngines(LaunchContext(tmp_path, "", None), 2, launcher_options={"nodes": 2})


def end(programs: Programs, engines: BatchEngines) -> None:
    """Have no job left, and nobody who asks for one."""
    programs.write(qstat=GONE)
    engines.queue.hurry()
    assert engines.wait(TIMEOUT_S)


def test_refused_submissions_do_not_keep_later_ones_from_the_system(
    programs: Programs,
) -> None:
    queue = BatchQueue(PBS())
    programs.write(qsub="echo no such queue >&2; exit 1")
    for _ in range(FAILURES_MAX + 1):
        with pytest.raises(QueueError, match="exit code 1: no such queue"):
            queue.submit("", "job")
    programs.write(qsub="echo 7.s")
    assert queue.submit("", "job") == "7.s"


def test_a_command_that_hangs_leaves_the_others_to_be_asked(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch_queue, "COMMAND_TIMEOUT_S", 0.5)
    programs.write(qstat=f'[ "$1" = -x ] && exec sleep 60\n{GONE}')
    held = Held("1.s")
    BatchQueue(PBS()).watch(held)
    assert held.ended.wait(TIMEOUT_S)
    assert "no longer knows it" in held.jobs["1.s"].why


def test_a_long_script_reaches_a_command_that_reads_it_late(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    programs.write(qsub="sleep 0.2; wc -c")
    monkeypatch.setattr(batch_queue, "NOTICE_PERIOD_S", 0.02)
    assert BatchQueue(PBS())._done(["qsub"], "x" * 300_000).stdout.strip() == "300000"


def test_a_command_that_asks_for_a_login_is_quoted_and_ends_with_its_plugin(
    programs: Programs,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    tmp_path: Path,
) -> None:
    programs.write(plugin=f"echo $$ > {tmp_path}/pid; echo enter WDJB >&2; exec sleep 600")
    programs.write(qstat="plugin; exit 1")
    monkeypatch.setattr(batch_queue, "NOTICE_PERIOD_S", 0.02)
    # The time is over as soon as the request has been shown.
    clock = SimpleNamespace(monotonic=lambda: 1e9 * ("says: enter WDJB" in caplog.text))
    monkeypatch.setattr(batch_queue, "time", clock)
    with pytest.raises(QueueError, match="did not end within 30 s, and said: enter WDJB"):
        BatchQueue(PBS()).run(["qstat"])
    give_up_s = time.monotonic() + TIMEOUT_S
    with contextlib.suppress(psutil.NoSuchProcess):
        plugin = psutil.Process(int((tmp_path / "pid").read_text()))
        while plugin.status() != psutil.STATUS_ZOMBIE:
            assert time.monotonic() < give_up_s
            time.sleep(0.01)


def test_a_job_whose_submission_timed_out_is_looked_up(programs: Programs) -> None:
    queue = BatchQueue(Slurm())
    programs.write(
        sbatch="echo 'sbatch: error: Socket timed out on send/recv operation' >&2; exit 1",
        squeue="echo '6|/logs/job-1.sh'; echo '7|/logs/job-1.sh'; echo '8|/other.sh'",
    )
    assert queue.submit("", "/logs/job-1.sh") == "7"
    with pytest.raises(QueueError, match=r"may have been queued.* squeue.* scancel"):
        queue.submit("", "/logs/job-2.sh")


def test_an_end_that_is_told_in_no_known_form_is_an_end(programs: Programs) -> None:
    programs.write(condor_q="exit 0", condor_history="echo the history is being rotated")
    held = Held("1.0")
    BatchQueue(HTCondorEngines.system).watch(held)
    assert held.ended.wait(TIMEOUT_S)
    assert "the history is being rotated" in held.jobs["1.0"].why


def test_a_program_that_cannot_be_run_is_asked_again(programs: Programs) -> None:
    programs.write(qstat=LISTED)
    programs.forbid("qstat")
    queue = BatchQueue(PBS())
    held = Held("1.s")
    queue.watch(held)
    give_up_s = time.monotonic() + TIMEOUT_S
    while not queue.is_open:
        assert time.monotonic() < give_up_s
        held.ended.wait(0.02)
    assert "qstat" in queue.last_error
    programs.write(qstat=GONE)
    assert held.ended.wait(TIMEOUT_S)
    assert not queue.is_open


def test_jobs_that_end_before_they_are_cancelled_are_stopped(
    programs: Programs, engines: BatchEngines
) -> None:
    engines.start()
    programs.write(qstat=GONE, qdel="echo 'qdel: Job has finished 1.s' >&2; exit 35")
    engines.stop()
    assert engines.state == "after"


@pytest.mark.slow
def test_a_system_that_takes_long_to_cancel_is_asked_less_and_less(
    programs: Programs,
    engines: BatchEngines,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("parallelz.launch.batch.engines.CANCEL_TIMEOUT_S", 3.0)
    monkeypatch.setattr(batch_queue, "PERIOD_MAX_S", 15.0)
    engines.start()
    asked = tmp_path / "asked"
    programs.write(qstat=f"echo >> {asked}\n{LISTED}")
    with pytest.raises(ClusterError, match=r"has not ended jobs 1\.s 2\.s within 3 s"):
        engines.stop(grace_s=0.0)
    assert 1 <= len(asked.read_text()) <= 9  # periods add up to 3 s in 7 steps from 0.02 s
    end(programs, engines)


def test_a_cancelled_job_on_a_dead_node_does_not_fail_the_stop(
    programs: Programs, engines: BatchEngines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("parallelz.launch.batch.engines.COMPLETING_S", 0.0)
    listed = SlurmEngines.system.states("1.s|COMPLETING|None|main\n2.s|COMPLETING|None|main")
    monkeypatch.setattr(engines.queue, "watch", lambda _: None)
    engines.start()
    for job_id, job in listed.items():
        engines.take(job_id, job)
    engines.stop(grace_s=0.0)
    assert engines.state == "after"


def test_a_job_that_is_not_listed_for_a_moment_has_not_ended(
    programs: Programs, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch_queue, "UNSEEN_GRACE_S", 60.0)
    monkeypatch.setattr(batch_queue, "PERIOD_MAX_S", 0.02)
    times = tmp_path / "times"
    first = f"printf x >> {times}; [ $(wc -c < {times}) = 4 ]"
    programs.write(qstat=f'[ "$1" = -x ] && exit 1\n{first} && {{ {LISTED}; exit; }}\n{GONE}')
    held = Held("1.s")
    queue = BatchQueue(PBS())
    queue.watch(held)
    give_up_s = time.monotonic() + TIMEOUT_S
    while not times.exists() or len(times.read_text()) < 8:
        assert time.monotonic() < give_up_s
        assert not held.ended.wait(0.02)
    assert held.jobs["1.s"] == Job("running")
    held.is_stopping = True  # then it has, if it is not listed
    assert held.ended.wait(TIMEOUT_S)


def test_a_cancellation_that_is_refused_is_told(
    programs: Programs, engines: BatchEngines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("parallelz.launch.batch.engines.REFUSAL_WAIT_S", 0.3)
    engines.start()
    programs.write(qdel="echo 'qdel: Unauthorized Request' >&2; exit 159")
    with pytest.raises(ClusterError, match="Unauthorized Request"):
        engines.terminate()
    assert engines.state == "running"
    assert not engines.is_stopping
    end(programs, engines)


def test_jobs_that_a_failed_start_leaves_are_named(
    programs: Programs, engines: BatchEngines
) -> None:
    programs.write(
        qsub='case "$1" in *job-1.sh) echo 1.s;; *) echo no more >&2; exit 1;; esac',
        qdel="echo no server >&2; exit 1",
    )
    with pytest.raises(ClusterError, match=r"no more.*1\.s.*no server"):
        engines.start()


def test_jobs_are_taken_up_without_the_template_they_were_made_of(
    programs: Programs, engines: BatchEngines, tmp_path: Path
) -> None:
    engines.start()
    moved = {**engines.launcher_options, "template": str(tmp_path / "no such file")}
    facts = msgspec.structs.replace(engines.to_facts(), launcher_options=moved)
    other = PBSEngines.from_facts(facts, LaunchContext(tmp_path, "", None), set_id="1")
    assert other.state == "running"
    end(programs, other)


def test_a_job_whose_end_was_only_inferred_is_still_cancelled(
    programs: Programs, engines: BatchEngines, tmp_path: Path
) -> None:
    programs.write(qdel=f'echo "$@" >> {tmp_path}/cancelled; exit 153')
    engines.start()
    end(programs, engines)
    engines.stop()
    assert (tmp_path / "cancelled").read_text() == "1.s 2.s\n"


def test_signals_go_only_to_running_jobs_on_their_own_clusters(
    programs: Programs, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SCANCEL_PARTITION", "short")
    programs.write(
        squeue='case "$*" in *=gpu*) echo "7|RUNNING|";; *) echo "7|PENDING|";; esac',
        scancel=f'echo "$@" $SCANCEL_PARTITION >> {tmp_path}/signalled',
    )
    BatchQueue(Slurm()).signal(["7", "7;gpu"], "USR1")
    assert (tmp_path / "signalled").read_text() == "--batch --signal=USR1 --clusters=gpu 7\n"


def test_a_dry_run_refuses_a_misspelt_queue(programs: Programs) -> None:
    programs.write(sbatch="echo 'sbatch: error: invalid partition specified: x' >&2; exit 1")
    with pytest.raises(QueueError, match="invalid partition"):
        BatchQueue(Slurm()).check_job("")


@pytest.mark.parametrize(
    ("said", "is_shown"),
    [
        ("allocation failure: Requested node configuration is not available", True),
        ("Socket timed out on send/recv operation", False),
        ("invalid flag --test-only", False),
    ],
)
def test_a_dry_run_does_not_refuse_what_may_work(
    programs: Programs, caplog: pytest.LogCaptureFixture, said: str, *, is_shown: bool
) -> None:
    programs.write(sbatch=f"echo '{said}' >&2; exit 1")
    BatchQueue(Slurm()).check_job("")
    assert (said in caplog.text) == is_shown


def test_a_dry_run_gives_a_wrapper_no_script_to_submit(
    programs: Programs, tmp_path: Path
) -> None:
    seen = tmp_path / "seen"
    programs.write(sbatch=f'/bin/cat || printf "%s," "$@" >{seen}')
    BatchQueue(Slurm()).check_job('#!/bin/sh\n\n#SBATCH -J "a b" # why\nwork\n#SBATCH -p late')
    assert seen.read_text() == "--test-only,--wrap=true,-J,a b,"


@pytest.mark.parametrize("chosen", ["", "below"])
def test_a_job_works_where_its_cluster_was_started(tmp_path: Path, chosen: str) -> None:
    place = LaunchContext(tmp_path, "", None, directory=str(tmp_path))
    (script,) = PBSEngines(place, 1, launcher_options={"directory": chosen})._scripts()
    assert f"cd {tmp_path / chosen} " in script
