"""The leader of a batch job replaces its supervisor, shown with a program in its place."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

pytestmark = [
    pytest.mark.process,
    pytest.mark.posix(reason="Windows has only the local launcher"),
]

TIMEOUT_S = 30
ENDED = 128 + signal.SIGTERM  # not 0, so that Kubernetes replaces a pod
SUPERVISOR = """
import os, signal, sys, time
from parallelz.system import backoff
backoff.PAUSE_MIN_S = 0.01
from parallelz.engine.supervisor.batch_job import lead_job
leader = lead_job(passes_signals=sys.argv[1] == "passes")
assert leader == os.getppid()
# The handler may run inside the `print` below, which is not reentrant.
signal.signal(signal.SIGUSR1, lambda *_: os.write(1, b"SIGUSR1\\n"))
signal.signal(signal.SIGTERM, lambda *_: sys.exit(3))
print(os.getpid(), flush=True)
while True:
    time.sleep(0.05)  # `signal.pause` would miss a signal that comes just before it
"""


class Job:
    def __init__(self, how: str) -> None:
        command = [sys.executable, "-c", SUPERVISOR, how]
        self.leader = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)

    def line(self) -> str:
        assert self.leader.stdout is not None
        return self.leader.stdout.readline().strip()


@pytest.fixture
def job(request: pytest.FixtureRequest) -> Iterator[Job]:
    job = Job(getattr(request, "param", "passes"))
    with job.leader:
        yield job
        job.leader.terminate()


def test_a_killed_supervisor_is_replaced_until_the_job_is_to_end(job: Job) -> None:
    first = int(job.line())
    os.kill(first, signal.SIGKILL)
    second = int(job.line())
    assert second not in (first, job.leader.pid)
    job.leader.terminate()
    assert job.leader.wait(TIMEOUT_S) == ENDED


def test_signals_for_the_engines_reach_the_supervisor(job: Job) -> None:
    job.line()
    job.leader.send_signal(signal.SIGUSR1)
    assert job.line() == "SIGUSR1"


@pytest.mark.parametrize("job", ["leaves"], indirect=True)
def test_signals_that_everybody_gets_are_not_passed_on(job: Job) -> None:
    supervisor = int(job.line())
    job.leader.send_signal(signal.SIGUSR1)
    os.kill(supervisor, signal.SIGKILL)
    assert int(job.line()) != supervisor  # and the signal did not come before


def test_the_job_ends_with_a_supervisor_that_ends_by_itself(job: Job) -> None:
    os.kill(int(job.line()), signal.SIGTERM)
    assert job.leader.wait(TIMEOUT_S) == 3


def test_a_job_that_is_to_end_before_there_is_a_supervisor_starts_none() -> None:
    code = """
import os, signal
from parallelz.engine.supervisor.batch_job import lead_job
fork = os.fork
def refuse():
    os.fork = fork
    os.kill(os.getpid(), signal.SIGTERM)
    raise BlockingIOError
os.fork = refuse
lead_job(passes_signals=True)
print("a supervisor", flush=True)
"""
    ended = subprocess.run([sys.executable, "-c", code], check=False, capture_output=True)
    assert (ended.returncode, ended.stdout) == (ENDED, b"")


def test_the_job_goes_on_if_the_system_refuses_a_supervisor_at_first() -> None:
    code = """
import errno, os
from parallelz.system import backoff
backoff.PAUSE_MIN_S = 0.01
from parallelz.engine.supervisor.batch_job import lead_job
fork = os.fork
def refuse():
    os.fork = fork
    raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")
os.fork = refuse
lead_job(passes_signals=True)
os._exit(5)
"""
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 5
