"""A task and its programs get their time for a checkpoint when they must end."""

from __future__ import annotations

import signal
import subprocess
import sys
import time

import pytest
from helpers_launchers import TIMEOUT_S, wait_for_supervisor, wait_until

from parallelz import Cluster, EngineError, TaskAborted

pytestmark = [
    pytest.mark.process,
    pytest.mark.posix(reason="it sends SIGTERM to programs and batch jobs"),
]

# It takes longer than all default graces, prints more than a pipe holds, and exits with 0.
SOLVER = """
trap 'sleep 2.5; seq 50000 && touch saved; exit 0' TERM
touch begun
while true; do sleep 0.1; done
"""


@pytest.mark.parametrize("is_captured", [False, True])
def test_a_cancelled_program_gets_the_grace_and_its_engine_stays(rc, tmp_path, is_captured):
    ar = rc[0].apply_async(
        subprocess.run, SOLVER, shell=True, cwd=tmp_path, capture_output=is_captured
    )
    wait_until(rc, (tmp_path / "begun").exists)
    rc.cancel(ar, grace=10 * TIMEOUT_S)
    with pytest.raises(TaskAborted):
        ar.get(TIMEOUT_S)
    assert (tmp_path / "saved").exists()
    assert rc.ids == [0, 1]


@pytest.mark.filterwarnings("ignore:tasks wait")
def test_a_job_waits_for_handlers_and_programs_and_then_ends(tmp_path):
    def train():
        asked = []
        signal.signal(signal.SIGTERM, lambda *_: asked.append(True))
        (tmp_path / "training").touch()
        while not asked:
            time.sleep(0.05)
        time.sleep(2.5)
        return "saved"

    with Cluster(n=1, profile_dir=tmp_path / "profile") as rc:
        (file,) = (tmp_path / "profile").rglob("*engine*.json")
        command = [sys.executable, "-m", "parallelz.engine.process", f"--file={file}"]
        with subprocess.Popen([*command, "-n", "3", "--pass-signals"]) as job:
            try:
                rc.wait_for_engines(4, TIMEOUT_S)
                plain = rc[1].apply_async(time.sleep, 10 * TIMEOUT_S)
                trained = rc[2].apply_async(train)
                solved = rc[3].apply_async(subprocess.call, SOLVER, shell=True, cwd=tmp_path)
                wait_until(rc, (tmp_path / "begun").exists)
                wait_until(rc, (tmp_path / "training").exists)
            finally:
                job.terminate()
            with pytest.raises(EngineError, match="SIGTERM"):  # and not the exit code 0
                solved.get(TIMEOUT_S)
            assert (tmp_path / "saved").exists()  # before a retry could start
            assert trained.get(TIMEOUT_S) == "saved"
            assert isinstance(plain.exception(TIMEOUT_S), EngineError)
            job.wait(TIMEOUT_S)


@pytest.mark.filterwarnings("ignore:tasks wait")
def test_no_task_starts_after_a_quick_checkpoint(tmp_path):
    def train(number):
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        try:
            (tmp_path / f"begun{number}").touch()
            time.sleep(10 * TIMEOUT_S if number == 0 else 0)
        except SystemExit:
            return "saved"
        return "complete"

    with Cluster(n=1, profile_dir=tmp_path / "profile") as rc:
        (file,) = (tmp_path / "profile").rglob("*engine*.json")
        command = [sys.executable, "-m", "parallelz.engine.process", f"--file={file}"]
        with subprocess.Popen([*command, "-n", "1", "--pass-signals"]) as job:
            try:
                rc.wait_for_engines(2, TIMEOUT_S)
                first, second = (rc[1].apply_async(train, number) for number in range(2))
                wait_until(rc, (tmp_path / "begun0").exists)
            finally:
                job.terminate()
            assert first.get(TIMEOUT_S) == "saved"
            assert isinstance(second.exception(TIMEOUT_S), EngineError)
            assert not (tmp_path / "begun1").exists()
            job.wait(TIMEOUT_S)


def test_a_local_engine_finishes_its_checkpoint_if_the_controller_ends_first(tmp_path):
    def train():
        asked = []
        signal.signal(signal.SIGTERM, lambda *_: asked.append(True))
        (tmp_path / "training").touch()
        while not asked:
            time.sleep(0.05)
        time.sleep(2.5)
        (tmp_path / "saved").touch()

    grace = {"Cluster": {"stop_grace_s": TIMEOUT_S}}
    cluster = Cluster(n=1, profile_dir=tmp_path / "profile", config=grace)
    with cluster as rc:
        wait_for_supervisor(rc, 0)
        rc[0].apply_async(train)
        wait_until(rc, (tmp_path / "training").exists)
        cluster.controller.signal(signal.SIGTERM)  # as at the time limit of a job
        assert cluster.engine_set.wait(TIMEOUT_S)
    assert (tmp_path / "saved").exists()
