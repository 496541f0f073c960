"""Keeps a supervisor running in a batch job, and finds out when that job will end.

The first process of a job, its leader, replaces a supervisor that is killed. Otherwise the job
would end with its supervisor, and a new job might wait in the queue for hours. The leader forks
the supervisor before there is any socket or thread, and then only waits, so it needs little
memory and there is little that can go wrong in it.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from types import FrameType

from parallelz.engine.options import PASSED_ON
from parallelz.settings import OUT_OF_TIME_FILE
from parallelz.system.backoff import Backoff
from parallelz.system.machine.cores import job_name
from parallelz.system.processes import descendants
from parallelz.system.processes.forks import fork, reap_until
from parallelz.system.processes.process_signals import blocked, send_signal
from parallelz.worker.exit_causes import cause_of

logger = logging.getLogger(__name__)

QUERY_TIMEOUT_S = 10.0


def lead_job(*, passes_signals: bool) -> int:
    """Fork a supervisor, and another one each time that it is killed.

    Only the supervisors return from this function. The leader exits with the status of the last
    one. After SIGTERM it is 143, so that Kubernetes replaces pods that it has evicted.

    Parameters
    ----------
    passes_signals
        Whether the batch system sends signals only to the leader, which then forwards them.
        SIGTERM is always forwarded, and ends the job.

    Returns
    -------
    int
        The pid of the leader: when it is gone, the supervisor must end.
    """
    leader_pid, backoff = os.getpid(), Backoff()
    pid, is_ending = 0, False  # of the supervisor; 0: there is none now

    def take(number: int, _frame: FrameType | None) -> None:
        nonlocal is_ending
        is_end = number == signal.SIGTERM
        if is_end and not pid:
            sys.exit(128 + number)  # no supervisor has to end first
        is_ending = is_ending or is_end
        if pid and (is_end or passes_signals):
            with contextlib.suppress(ProcessLookupError):
                send_signal(pid, number)

    usual = {number: signal.signal(number, take) for number in (signal.SIGTERM, *PASSED_ON)}
    while True:
        started_s = time.monotonic()
        try:
            with blocked(usual):  # until the pid is known
                if not (pid := fork()):
                    for number, handler in usual.items():
                        signal.signal(number, handler)
                    return leader_pid
        except OSError as error:  # such as too many processes, which may pass
            logger.warning("! cannot start a supervisor yet; trying again: %s", error)
        if pid:
            code, pid = reap_until(pid), 0
            if is_ending or code >= 0:
                sys.exit(128 + signal.SIGTERM if is_ending else code)
            logger.warning("! the supervisor was %s; starts another one", cause_of(code))
        time.sleep(backoff.after(time.monotonic() - started_s))  # its engines notice, and end


def drain_delay_s(drain_after_s: float | None, drain_s: float) -> float | None:
    """Return in how many seconds the engines of this job must stop taking tasks; None: never.

    Their running tasks can then finish before the batch system ends the job at its time limit.
    If Slurm reports the end of the job, that counts instead of `drain_after_s`.

    Parameters
    ----------
    drain_after_s
        When to stop, counted from the job's start, by its requested walltime. None: unknown.
    drain_s
        How long before the end of the job to stop.
    """
    age_s, left_s = _job_age_s(), _slurm_end_s() - time.time()
    if left_s > 0:  # Slurm also knows the limits of partitions
        return left_s - drain_s if age_s + left_s > drain_s else None
    return None if drain_after_s is None else drain_after_s - age_s


def note_out_of_time(log_dir: Path | None) -> None:
    """Leave a file in `log_dir` which says that this batch job has run out of time.

    The launcher then knows that the job needs a successor, although its exit code may be 0.
    """
    if log_dir is not None:
        with contextlib.suppress(OSError):
            (log_dir / OUT_OF_TIME_FILE).touch()


def _job_age_s() -> float:
    """Return how many seconds ago the script of this batch job started.

    The job's time limit counts from then, which may be long before the engines start. The
    script is the oldest ancestor whose environment names the same job, or else this process.
    """
    script, name = descendants.find(os.getpid()), job_name(os.environ)
    while script and name and job_name(descendants.variables_of(script.parent)) == name:
        if (
            parent := descendants.find(script.parent)
        ) is None or parent.started_s > script.started_s:
            break  # it has just ended, or its pid was reused
        script = parent
    return 0.0 if script is None else descendants.clock() - script.started_s


def _slurm_end_s() -> float:
    """Return the Unix time at which Slurm will end this job; 0 if that is unknown."""
    text = os.environ.get("SLURM_JOB_END_TIME", "")  # since Slurm 23.02
    if not text and (job_id := os.environ.get("SLURM_JOB_ID")):
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            text = subprocess.run(
                ["squeue", "--noheader", f"--jobs={job_id}", "--format=%e"],
                env={**os.environ, "SLURM_TIME_FORMAT": "%s"},
                capture_output=True,
                text=True,
                timeout=QUERY_TIMEOUT_S,
                check=False,
            ).stdout.strip()
    return float(text) if text.isdecimal() else 0.0
