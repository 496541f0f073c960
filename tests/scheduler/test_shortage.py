"""Who has tasks that no engine can run learns it, and gets them back if none can come."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest
from helpers_scheduler import ME, NOBODY, arrive, lose, submit
from simulation.invariants import validate

from parallelz.ids import SessionId
from parallelz.protocol.messages import Offer, TaskOptions
from parallelz.scheduler.events import Action, EndBatch, EnginesMissed, Event, PlaceBatch, Warn
from parallelz.scheduler.scheduler import Scheduler

COMING = EnginesMissed("others are being started")
NONE_COMES = EnginesMissed("nobody starts others", is_final=True)

Handle = Callable[..., list[Action]]


@pytest.fixture
def handle() -> Handle:
    """Return what feeds a scheduler whose only engine is lost."""
    scheduler = Scheduler()

    def handle(event: Event, source: SessionId = NOBODY) -> list[Action]:
        actions = scheduler.handle(event, source, 1.0)
        validate(scheduler)
        return actions

    handle(arrive(0, ["gpu"]))
    handle(lose(0, "killed by signal 11"))
    return handle


def test_an_engine_that_is_replaced_at_once_is_not_missed(handle: Handle) -> None:
    assert handle(submit(0), ME) == []
    assert handle(COMING) == []
    assert [type(action) for action in handle(arrive(1))][-1] is PlaceBatch
    assert handle(submit(1), ME) == []


def test_two_quick_replacements_are_not_taken_for_a_slow_one(handle: Handle) -> None:
    handle(submit(0), ME)
    handle(COMING)
    handle(arrive(1))
    handle(lose(1))
    handle(submit(1), ME)
    assert handle(COMING) == []
    assert [type(action) for action in handle(COMING)] == [Warn]


def test_clients_that_wait_are_told_once_why_and_how_it_looks(handle: Handle) -> None:
    handle(submit(0), ME)
    handle(submit(1), ME)
    handle(COMING)
    (warning,) = handle(COMING)
    assert isinstance(warning, Warn)
    assert warning.session_id == ME
    assert "there are no engines" in warning.text
    assert "killed by signal 11" in warning.text
    assert "others are being started" in warning.text
    assert handle(COMING) == []


def test_what_needs_a_lost_label_is_told_of_while_others_run(handle: Handle) -> None:
    handle(arrive(1))
    handle(arrive(2, ["gpu"]))
    for number in range(2):
        options = TaskOptions(labels=["gpu"])
        handle(msgspec.structs.replace(submit(number), options=options), ME)
    handle(lose(2))
    handle(COMING)
    (warning,) = handle(COMING)
    assert isinstance(warning, Warn)
    assert "no engine has the label 'gpu'" in warning.text


def test_tasks_end_if_no_engine_can_come(handle: Handle) -> None:
    handle(submit(0), ME)
    handle(NONE_COMES)
    (end,) = handle(NONE_COMES)
    assert isinstance(end, EndBatch)
    assert end.status == "engine-lost"
    assert end.error is not None
    assert "killed by signal 11" in end.error.evalue
    assert "ipclusterz engines" in end.error.evalue
    assert handle(submit(1), ME) == []
    assert [type(action) for action in handle(NONE_COMES)] == [EndBatch]


def test_who_was_told_at_the_submission_is_not_told_again() -> None:
    scheduler = Scheduler()
    assert [type(action) for action in scheduler.handle(submit(0), ME, 1.0)] == [Warn]
    for _ in range(3):
        assert scheduler.handle(COMING, NOBODY, 1.0) == []


@pytest.mark.parametrize(
    ("options", "expected", "is_ended"),
    [
        (TaskOptions(labels=["gpu"]), [], True),
        (TaskOptions(resources={"gpu": 1}), [Offer([], {"gpu": 0.5})], True),
        (TaskOptions(labels=["gpu"]), [Offer(["gpu"], {})], False),
        (TaskOptions(labels=["gpu", "licence"]), [], False),
        (TaskOptions(resources={"gpu": 2}), [], False),
    ],
)
def test_tasks_end_if_only_a_lost_set_could_run_them(handle, options, expected, is_ended):
    handle(arrive(1))
    handle(msgspec.structs.replace(submit(0), options=options), ME)
    handle(COMING)
    lost = Offer(["gpu"], {"gpu": 1})
    actions = handle(msgspec.structs.replace(NONE_COMES, lost=lost, expected=(*expected,)))
    assert [type(action) for action in actions] == [EndBatch] * is_ended
