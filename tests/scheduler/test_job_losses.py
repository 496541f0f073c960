"""What the error of a task says about the job of its lost engine."""

from __future__ import annotations

import math

import pytest

from parallelz.protocol.messages import EngineDied, PeerInfo
from parallelz.scheduler.job_losses import advice_on_job

IN_JOB = PeerInfo("node", "id", 1, job="77")


@pytest.mark.parametrize(
    "death", [EngineDied("e", "", 1, is_terminated=True), EngineDied("e", "")]
)
def test_the_end_of_a_job_is_named_with_its_remedy(death: EngineDied) -> None:
    assert "has reached its time limit" in advice_on_job(IN_JOB, death, -20.0)
    for left_s in 600.0, math.inf:
        assert "preempted" in advice_on_job(IN_JOB, death, left_s)
        assert "retries" in advice_on_job(IN_JOB, death, left_s)
    assert "retries" in advice_on_job(PeerInfo("laptop", "id", 1), death, math.inf)


def test_a_crash_is_not_blamed_on_the_job() -> None:
    cause = "killed by signal 11 (SIGSEGV)\nsolver: installed a handler for SIGTERM"
    assert not advice_on_job(IN_JOB, EngineDied("e", cause, 1), 0.0)
