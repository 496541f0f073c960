"""A script that runs in a batch job, whose variables and signals are imitated."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from helpers_launchers import TIMEOUT_S

from parallelz.worker.idle_nodes import mention_idle_nodes

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="the workers must be forks")]

WARNED = """
import os, psutil, signal, parallelz

def warn_all(x):
    for each in [program, *program.children(recursive=True)]:
        each.send_signal(signal.SIGUSR1)
        each.send_signal(signal.SIGUSR2)
    return x

program = psutil.Process()
signal.signal(signal.SIGUSR1, lambda *_: os.write(1, b"warned "))
signal.signal(signal.SIGUSR2, signal.SIG_IGN)
print(parallelz.map(warn_all, [7], progress=False))
"""
THREADS = """
import numpy, parallelz, threadpoolctl

def threads(_):
    numpy.linalg.svd(numpy.eye(3))
    return max(each["num_threads"] for each in threadpoolctl.threadpool_info())

for context in None, "spawn":
    print(*parallelz.map(threads, range(2), n=2, context=context, progress=False))
"""
LATER_FORKS = """
import os, parallelz

with parallelz.Pool(1) as pool:
    os.chdir("/")
    rc = pool.view.client
    rc.cluster.start_engines_sync(1)
    rc.wait_for_engines(2, interactive=False)
    print(rc[1].apply_sync(os.getcwd))
"""
TWO_MAPS = """
import parallelz

parallelz.map(abs, [1], progress=False)
parallelz.map(abs, [2], progress=False)
"""


def run(directory: Path, text: str, **variables: str) -> subprocess.CompletedProcess[str]:
    (script := directory / "job.py").write_text(text)
    kept = {name: value for name, value in os.environ.items() if "THREADS" not in name}
    done = subprocess.run(
        [sys.executable, script],
        env={**kept, "SLURM_JOB_ID": "7", **variables},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )
    assert done.returncode == 0, done.stderr
    return done


def test_workers_survive_the_signals_that_the_script_survives(tmp_path: Path) -> None:
    done = run(tmp_path, WARNED)
    assert (done.stdout, done.stderr) == ("warned [7]\n", "")


def test_workers_share_the_threads_of_the_job(tmp_path: Path) -> None:
    pytest.importorskip("threadpoolctl")
    done = run(tmp_path, THREADS, SLURM_CPUS_ON_NODE="2", OMP_NUM_THREADS="2")
    assert done.stdout.split() == ["1"] * 4


def test_later_forks_work_where_the_pool_was_created(tmp_path: Path) -> None:
    assert run(tmp_path, LATER_FORKS).stdout.strip() == os.getcwd()


def test_idle_nodes_are_mentioned_once(tmp_path: Path) -> None:
    done = run(tmp_path, TWO_MAPS, SLURM_JOB_NUM_NODES="2")
    assert done.stderr.count("PARALLELZ_MAP_OPTIONS") == 1


@pytest.mark.parametrize("name", ["SLURM_STEP_NUM_TASKS", "PMI_SIZE", "PARALLELZ_TASK_CLUSTER"])
def test_ranks_and_tasks_are_not_told_of_other_nodes(
    monkeypatch: pytest.MonkeyPatch, recwarn: pytest.WarningsRecorder, name: str
) -> None:
    monkeypatch.setenv("SLURM_JOB_NUM_NODES", "2")
    monkeypatch.setenv(name, "2")
    mention_idle_nodes()
    assert not recwarn
