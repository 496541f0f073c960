"""Tasks finish their `finally` blocks when a map is killed, is interrupted or fails."""

import contextlib
import os
import signal
import subprocess
import sys

import psutil
import pytest
from helpers_site import wait_until
from helpers_slurm import running_slurm

import parallelz

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="only Linux forks the program")]
has_two_seconds = pytest.mark.alone(reason="tasks get only two seconds to save their work")

TERMINATED = """
import os, signal, sys, time
from pathlib import Path
import parallelz

def fit(number):
    postponed = []
    may_stop = kind != "postponing"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1) if may_stop else postponed.append(1))
    try:
        Path(f"ready-{number}").touch()
        while not postponed:
            time.sleep(0.02)
        may_stop = True
        signal.raise_signal(signal.SIGTERM)
        time.sleep(120)
    finally:
        time.sleep(0.7)  # the repeats arrive meanwhile
        Path(f"saved-{number}").touch()

def fit_all(cache=False):
    parallelz.map(fit, range(2), n=2, cache=cache, progress=False)

kind = sys.argv[1]
if kind == "nested":
    parallelz.map(fit_all, [False], n=1, progress=False)
else:
    fit_all(cache=kind == "cached")
"""


def count_of(folder, word):
    return len([*folder.glob(f"{word}-*")])


def has_ended(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@has_two_seconds
@pytest.mark.parametrize("hits_all", [False, True], ids=["script", "job"])
@pytest.mark.parametrize("kind", ["plain", "cached", "nested", "postponing"])
def test_each_task_saves_after_sigterm(tmp_path, kind, hits_all):
    (tmp_path / "script.py").write_text(TERMINATED)
    variables = {**os.environ, "SLURM_JOB_ID": "1"} if hits_all else None
    command = [sys.executable, "script.py", kind]
    with subprocess.Popen(command, cwd=tmp_path, env=variables) as script:
        try:
            wait_until(lambda: count_of(tmp_path, "ready") == 2)
            others = psutil.Process(script.pid).children(recursive=True)
            for each in others[::-1] * hits_all:  # as a batch system does
                with contextlib.suppress(psutil.NoSuchProcess):
                    each.terminate()
        finally:
            script.terminate()
    wait_until(lambda: all(map(has_ended, others)))
    assert count_of(tmp_path, "saved") == 2


@pytest.mark.service
@has_two_seconds
def test_each_task_saves_after_scancel(tmp_path, tmp_path_factory):
    saved = {}
    with running_slurm(tmp_path_factory.mktemp("slurm")) as slurm:  # a short path for sockets
        for kind in ("plain", "cached", "nested"):
            (folder := tmp_path / kind).mkdir()
            (folder / "script.py").write_text(TERMINATED)
            command = f"{sys.executable} script.py {kind}"
            job = slurm.run(
                "sbatch", "--parsable", "-c", "2", "-D", str(folder), "--wrap", command
            )
            try:
                slurm.wait_until(lambda folder=folder: count_of(folder, "ready") == 2)
                processes = processes_in(folder)
            finally:
                slurm.run("scancel", job)
            wait_until(lambda processes=processes: all(map(has_ended, processes)))
            saved[kind] = count_of(folder, "saved")
        slurm.wait_until(lambda: not slurm.run("squeue", "-h"))
    assert saved == {"plain": 2, "cached": 2, "nested": 2}


def processes_in(folder):
    """Return the processes of a job, which Slurm may stop tracking when its script dies."""
    everything = psutil.process_iter(["cwd"])
    return [each for each in everything if each.info["cwd"] == str(folder)]


def test_a_cluster_in_a_task_gives_sigterm_back():
    def work(_):
        before = signal.getsignal(signal.SIGTERM)
        with parallelz.Cluster(n=1) as client:
            client[0].apply_sync(abs, -1)
        return signal.getsignal(signal.SIGTERM) == before

    assert parallelz.map(work, [0], n=1, progress=False) == [True]


STOPPED = """
import contextlib, os, signal, sys, time
from functools import partial
from pathlib import Path
import parallelz
from parallelz.parallel_map import patience

def fit(number, ending, program):
    if number == 0:
        while not Path("ready-1").exists():
            time.sleep(0.01)
        if ending == "error":
            raise ValueError
        if ending == "SIGINT":
            os.kill(program, signal.SIGINT)
            time.sleep(120)
        return
    try:
        Path(f"ready-{number}").touch()
        time.sleep(120)
    finally:
        time.sleep(0.9)
        Path(f"saved-{number}").touch()

if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)
    kind, ending = sys.argv[1:]
    patience.FINISH_MIN_S = 0
    task = partial(fit, ending=ending, program=os.getpid())
    with contextlib.suppress(ValueError, KeyboardInterrupt):
        if kind in ("cached", "spawned"):
            options = {"cache": True} if kind == "cached" else {"context": "spawn"}
            parallelz.map(task, range(2), n=2, progress=False, **options)
        else:
            with parallelz.using(n=2):
                results = parallelz.imap(task, range(20), chunksize=1, progress=False)
                next(results)
                if kind == "closed imap":
                    results.close()
                    time.sleep(0.2)  # the tasks are saving when the block ends
                raise KeyboardInterrupt
"""


@has_two_seconds
@pytest.mark.parametrize("ending", ["SIGINT", "error"])
@pytest.mark.parametrize("kind", ["cached", "spawned"])
def test_a_task_saves_when_its_map_stops(tmp_path, kind, ending):
    (tmp_path / "script.py").write_text(STOPPED)
    subprocess.run([sys.executable, "script.py", kind, ending], cwd=tmp_path, check=True)
    assert count_of(tmp_path, "saved") == 1


@has_two_seconds
@pytest.mark.parametrize("kind", ["open imap", "closed imap"])
def test_tasks_save_and_no_further_one_starts_when_a_block_stops(tmp_path, kind):
    (tmp_path / "script.py").write_text(STOPPED)
    subprocess.run([sys.executable, "script.py", kind, "loop"], cwd=tmp_path, check=True)
    # The worker of item 0 may have started one more item, and not yet have said "ready".
    assert count_of(tmp_path, "ready") <= count_of(tmp_path, "saved") in (1, 2)
