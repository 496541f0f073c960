"""A program need not wait for its tasks if no engine can ever run them."""

from __future__ import annotations

import msgspec
import pytest
from helpers_scheduler import (
    ME,
    arrive,
    engine_session,
    finish,
    submit,
    submit_direct,
    submit_map,
)

from parallelz.ids import SessionId, TaskId
from parallelz.protocol.messages import Dependency, TaskOptions
from parallelz.scheduler.events import Event
from parallelz.scheduler.scheduler import Scheduler
from parallelz.scheduler.story import why_stuck

YOU = SessionId("you")
NEEDS_GPU = msgspec.structs.replace(submit(0), options=TaskOptions(labels=["gpu"]))
WHY = "me-0 cannot run yet: no engine has the label 'gpu'"


@pytest.fixture
def core() -> Scheduler:
    scheduler = Scheduler()
    scheduler.handle(arrive(0), engine_session(0), 1.0)
    return scheduler


def hear(core: Scheduler, *events: Event) -> str:
    for event in events:
        core.handle(event, ME, 2.0)
    return why_stuck(core, ME, 3.0)


def test_tasks_without_a_possible_engine_are_stuck_with_all_that_depend_on_them(
    core: Scheduler,
) -> None:
    assert hear(core, NEEDS_GPU, submit(1, after=[0])) == WHY


@pytest.mark.parametrize("other", [submit(2), submit_map(2, 5), submit_direct(2, [0])])
def test_no_client_is_stuck_while_any_of_its_tasks_can_run(
    core: Scheduler, other: Event
) -> None:
    assert hear(core, NEEDS_GPU, other) == ""


def test_a_task_that_ends_may_leave_others_stuck(core: Scheduler) -> None:
    assert hear(core, NEEDS_GPU, submit(1)) == ""
    core.handle(finish(1), engine_session(0), 2.5)
    assert hear(core) == WHY


def test_a_client_is_not_stuck_while_others_may_end_what_it_waits_for(core: Scheduler) -> None:
    assert hear(core, NEEDS_GPU, submit(1, after=[99])) == ""  # the history is asked
    other = msgspec.structs.replace(NEEDS_GPU, task_id=TaskId("you-0"))
    core.handle(other, YOU, 2.0)
    waits = TaskOptions(after=Dependency([other.task_id]))
    assert hear(core, msgspec.structs.replace(submit(2), options=waits)) == ""


def test_a_client_without_tasks_is_not_stuck(core: Scheduler) -> None:
    assert hear(core) == ""
