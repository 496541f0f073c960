"""Which jobs are replaced when they have ended, and how often."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from parallelz.engine.options import EngineOptions
from parallelz.launch.batch.queue import QueueError
from parallelz.launch.batch.slurm import SlurmEngines
from parallelz.launch.batch.system import Job
from parallelz.launch.launcher import LaunchContext
from parallelz.launch.retry_limit import Attempts

pytestmark = pytest.mark.posix(reason="Windows has only the local launcher")

TIMEOUT = Job("ended", "TIMEOUT", -15)
FAILED = Job("ended", "FAILED", 127)


class FakeQueue:
    """Accepts jobs unless it has a refusal; the test reports their states."""

    def __init__(self) -> None:
        self.refusal = ""
        self.is_down = False
        self._numbers = count(1)

    def submit(self, script: str, path: str) -> str:
        if self.refusal:
            raise QueueError(self.refusal)
        return str(next(self._numbers))

    def ask(self, job_ids: Sequence[str]) -> None:
        if self.is_down:
            raise QueueError("no answer")

    def watch(self, *_: object) -> None:
        pass

    cancel = hurry = watch


def started(tmp_path: Path, *, restart: bool = True, **options: Any) -> Any:
    engines: Any = SlurmEngines(
        LaunchContext(tmp_path, "", None),
        2,
        options=EngineOptions(restart=restart),
        launcher_options=options,
    )
    engines.queue = FakeQueue()
    engines.start()
    return engines


def lose(engines: Any, job: Job, finished_count: int) -> None:
    engines.take(engines.open_jobs[0], job)
    engines.resubmit(finished_count, is_last_chance=True)


def test_work_that_advances_gets_any_number_of_jobs(tmp_path: Path) -> None:
    engines = started(tmp_path, nodes=2)
    for finished_count in range(1, 21):
        lose(engines, TIMEOUT, finished_count)
    assert engines.to_facts().details["jobs"] == "22 2"


@pytest.mark.parametrize(
    ("job", "finished_counts"),
    [(TIMEOUT, [0, 0, 0, 0]), (TIMEOUT, [5, 5, 5, 5, 5]), (FAILED, [1, 2, 3, 4])],
)
def test_wasted_jobs_are_limited(tmp_path: Path, job: Job, finished_counts: list[int]) -> None:
    engines = started(tmp_path)
    for finished_count in finished_counts:
        assert engines.state == "running"
        lose(engines, job, finished_count)
    assert (engines.state, engines.may_resubmit) == ("after", False)
    assert "not replaced, because 4 jobs in a row" in engines.explain_end()


@pytest.mark.parametrize(
    ("options", "job", "why"),
    [
        ({"resubmit_limit": 0}, TIMEOUT, "resubmit_limit is 0"),
        ({"restart": False}, TIMEOUT, "restart is False"),
        ({}, Job("ended", "CANCELLED", -15), "somebody has cancelled it"),
        ({"walltime": 3600}, Job("ended", "COMPLETED", 0), "its engines were shut down"),
    ],
)
def test_some_jobs_are_never_replaced(
    tmp_path: Path, options: dict[str, Any], job: Job, why: str
) -> None:
    engines = started(tmp_path, **options)
    lose(engines, job, 1)
    assert engines.state == "after"
    assert engines.explain_end().endswith(f"It is not replaced, because {why}")


def test_a_set_that_was_stopped_gets_no_new_job(tmp_path: Path) -> None:
    engines = started(tmp_path)
    engines.take("1", TIMEOUT)
    assert engines.may_resubmit
    engines.terminate()
    engines.resubmit(1, is_last_chance=True)
    assert (engines.open_jobs, engines.may_resubmit) == ([], False)


def test_refusals_count_only_if_the_system_answers_and_nothing_else_runs(
    tmp_path: Path,
) -> None:
    engines = started(tmp_path)
    engines.take("1", TIMEOUT)
    engines.queue.refusal = "the budget is used up"
    for is_down in (False, True) * 5:
        engines.queue.is_down = is_down
        assert not engines.resubmit(1, is_last_chance=is_down)
    assert engines.may_resubmit
    engines.queue.is_down = False
    for _ in range(5):
        engines.resubmit(1, is_last_chance=True)
    assert not engines.may_resubmit
    assert "the budget is used up" in engines.explain_end()


def test_jobs_that_work_side_by_side_and_end_together_are_not_wasted() -> None:
    attempts = Attempts()
    for since in (0, 0, 10, 20, 30):
        attempts.note_end(500, has_failed=False, since=since)
    assert not attempts.why_exhausted(0)
    attempts.note_end(500, has_failed=False, since=500)
    assert attempts.why_exhausted(0)
