"""Engines with actors get balanced tasks only as a last resort."""

from __future__ import annotations

import pytest
from helpers_planner import Play
from helpers_scheduler import ME, NOBODY, ended, engine_session, lose, placed, task

from parallelz.ids import SessionId, task_id_of
from parallelz.protocol.messages import (
    ActorChanged,
    DrainEngines,
    EngineInfo,
    PeerInfo,
    RunMeanwhile,
    SubmitDirect,
    TaskOptions,
)
from parallelz.scheduler.events import EngineArrived, EnginesDismissed, EnginesMissed

KINDS = pytest.mark.parametrize("options", [{}, {"core_count": 1}], ids=["plain", "planned"])


def call(play, engine, client=ME, **options):
    play.count += 1
    play(
        SubmitDirect(play.count - 1, [engine], b"a", 0.0, options=TaskOptions(**options)),
        client,
    )
    return play.count - 1


def add_actor(play, engine):
    number = call(play, engine, creates_actor=True)
    play.finish(number)
    return task(number)


@KINDS
def test_an_engine_is_reserved_from_the_creation_until_the_last_actor_is_closed(options):
    play = Play(2)
    first, second = add_actor(play, 0), add_actor(play, 0)
    play.submit(2, **options)
    assert play.running == {2: 1}
    assert "1 engine is reserved for actors" in play.why(3)
    assert play.overview().engines[0].state == "reserved"
    play(ActorChanged(first, is_open=False), engine_session(0))
    assert play.running == {2: 1}
    play(ActorChanged(second, is_open=False), engine_session(0))
    assert play.running == {2: 1, 3: 0}


def test_an_engine_may_end_for_being_idle_after_its_actor_is_closed():
    play = Play(1)
    actor = add_actor(play, 0)
    play.finish(call(play, 0))
    play(ActorChanged(actor, is_open=False), engine_session(0))
    assert not play.overview().engines[0].may_be_needed


def test_an_actor_that_its_engine_has_reported_outlasts_the_failure_of_its_task():
    play = Play(1)
    number = call(play, 0, creates_actor=True)
    play(ActorChanged(task(number), is_open=True), engine_session(0))
    play.finish(number, ok=False)
    assert play.overview().engines[0].state == "reserved"


def test_a_failed_creation_reserves_nothing():
    play = Play(2)
    play.finish(call(play, 0, creates_actor=True), ok=False)
    play.submit(2)
    assert sorted(play.running.values()) == [0, 1]


@KINDS
def test_tasks_run_beside_actors_if_no_other_engine_can_run_them(options):
    play = Play(2)
    add_actor(play, 0)
    play.submit(engine_ids=[0], **options)
    assert play.running == {1: 0}
    play.finish(1)
    add_actor(play, 1)
    play.submit(2, "g", **options)
    assert sorted(play.running.values()) == [0, 1]


def test_a_task_runs_beside_an_actor_on_the_only_host_that_is_large_enough():
    play = Play(2, 1)
    add_actor(play, 0), add_actor(play, 1)
    play.submit(core_count=2)
    assert play.running[2] in (0, 1)


def test_a_retry_stays_away_from_actors():
    play = Play(2)
    add_actor(play, 0)
    play.submit(retries=1)
    assert placed(play.finish(1, ok=False)) == [(1, 1)]


@KINDS
@pytest.mark.parametrize("is_replaced", [True, False])
def test_tasks_wait_for_a_replacement_as_long_as_one_may_come(is_replaced, options):
    play = Play(2)
    add_actor(play, 0)
    play(EnginesDismissed([1], "restarted"))
    play.submit(**options)
    play(lose(1))
    play(EnginesMissed("others are being started"), NOBODY)
    assert play.running == {}
    assert "a lost engine is being replaced" in play.why(1)
    assert play.core.shortage.exists  # so the controller keeps looking
    if is_replaced:
        play.join(1)
    else:
        play(EnginesMissed("", is_settled=True), NOBODY)
    assert play.running == {1: 2 if is_replaced else 0}
    assert not play.core.roster.vacancies


def test_tasks_do_not_wait_for_an_engine_that_is_drained():
    play = Play(2)
    add_actor(play, 0)
    play.submit(2)
    play(DrainEngines(0, [1]))
    assert play.running == {1: 1, 2: 0}


def test_an_engine_that_returns_with_actors_gets_no_waiting_task():
    play = Play(1)
    play.submit(2)
    info = EngineInfo(7, engine_session(7), PeerInfo("node0", "node0", 7))
    assert placed(play(EngineArrived(info, actors=(task(99),)))) == []


def test_the_actors_of_a_lost_engine_are_forgotten():
    play = Play(2)
    add_actor(play, 0)
    number = call(play, 0)
    assert ended(play(lose(0))) == [(number, "engine-lost")]
    assert not play.core.roster.actors


def test_tasks_that_call_each_others_engines_pass_the_waiting_calls_of_the_program():
    play, inner = Play(2), [SessionId("zero"), SessionId("one")]
    play.submit(2)
    call(play, 0), call(play, 1)
    ids = [task_id_of(inner[here], call(play, 1 - here, inner[here])) for here in (0, 1)]
    play(RunMeanwhile(0, [ids[0]]), inner[0])
    assert placed(play(RunMeanwhile(1, [ids[1]]), inner[1])) == [(4, 1)]
