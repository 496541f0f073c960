"""What the scheduler does when a task finds the GPU full."""

from __future__ import annotations

import pytest
from helpers_planner import Play
from helpers_scheduler import NOBODY, arrive, ended, engine_session, finish, lose, task
from msgspec.structs import replace

from parallelz.protocol.messages import AbortTasks, RunMeanwhile
from parallelz.protocol.outputs import Outputs
from parallelz.scheduler.events import ReleaseEngine, Tick
from parallelz.scheduler.gpu_losses import EXIT_S, NOTICE, SECOND_START_S


def fill(play, number, *, ok=False):
    """Let a task report a full GPU; with `ok`, as one item of a chunk."""
    event = replace(finish(number, ok=ok), outputs=Outputs(is_gpu_full=True))
    source = engine_session(play.running.pop(number))
    assert play.core.lone_success(event, source) is None  # or the client would get it at once
    return play(event, source)


def wait(play, duration_s):
    """Let time pass, in which the scheduler gets only the ticks that it asks for."""
    until_s = play.now_s + duration_s
    while (due_s := play.core.next_deadline_s()) is not None and due_s <= until_s:
        play.now_s = max(play.now_s, due_s)
        play(Tick(), NOBODY)
    play.now_s = until_s


def staying(play):
    return [each.id for each in play.core.roster.engines.values() if each.takes_tasks]


def let_leave(play):
    for engine in [*play.core.roster.engines.values()]:
        if engine.is_draining and not engine.placed.count:
            play(lose(engine.id, "it was drained", engine.ended_count))


@pytest.mark.parametrize("ok", [False, True])
def test_the_worker_leaves_and_the_task_starts_again_a_moment_later(ok):
    play = Play(3)
    play.submit()
    engine = play.running[0]
    actions = fill(play, 0, ok=ok)
    assert ReleaseEngine(engine) in actions
    assert not ended(actions)
    assert len(staying(play)) == 2
    wait(play, SECOND_START_S / 2)
    assert not play.running
    wait(play, SECOND_START_S)
    assert play.running[0] != engine
    assert ended(play.finish(0)) == [(0, "ok")]


def fail_twice(play):
    fill(play, 0)
    let_leave(play)
    wait(play, 2 * SECOND_START_S)
    fill(play, 0)
    let_leave(play)


def test_the_third_start_waits_until_all_others_have_exited_and_is_final():
    play = Play(5)
    play.submit(3)
    fail_twice(play)
    assert len(staying(play)) == 1
    wait(play, 100)
    assert "waits until the other workers have left" in play.why(0)
    play.finish(1)
    play.finish(2)
    play.submit()  # it must not take the last worker
    wait(play, 100)
    assert not play.running
    let_leave(play)
    wait(play, EXIT_S / 2)
    assert not play.running
    wait(play, EXIT_S)
    assert [*play.running] == [0]
    assert ended(fill(play, 0)) == [(0, "error")]
    assert [*play.running] == [3]
    assert play.warnings == [NOTICE]


def test_a_task_that_was_alone_is_too_large():
    play = Play(1, 4)
    play.submit(5)
    [number] = [k for k, engine in play.running.items() if engine == 0]
    assert ended(fill(play, number)) == [(number, "error")]
    assert not play.warnings


def test_the_last_worker_stays_and_tries_again_if_another_has_only_just_left():
    play = Play(2)
    play.submit(2)
    fill(play, 0)
    let_leave(play)
    assert not ended(fill(play, 1))
    assert len(staying(play)) == 1
    wait(play, 2 * EXIT_S)
    assert play.run(lambda engine: False) == ["ok", "ok"]


def test_retries_are_left_for_afterwards():
    play = Play(3)
    play.submit(retries=1)
    fail_twice(play)
    wait(play, 2 * EXIT_S)
    assert not ended(fill(play, 0))
    assert ended(fill(play, 0)) == [(0, "error")]


def test_an_engine_with_its_own_gpu_stays():
    play = Play()
    for number in range(2):
        play(arrive(number, resources={"gpu": 1}))
    play.submit()
    assert ended(fill(play, 0)) == [(0, "error")]
    assert staying(play) == [0, 1]


def test_an_aborted_task_does_not_start_again():
    play = Play(2)
    play.submit()
    play(AbortTasks(1, [task(0)]))
    assert ended(fill(play, 0)) == [(0, "error")]
    assert staying(play) == [0, 1]


def test_the_subtasks_of_a_worker_that_must_leave_get_the_last_one():
    play = Play(4)
    play.submit(3)
    fail_twice(play)
    [stays] = staying(play)
    [inner] = [k for k, engine in play.running.items() if engine == stays]
    play.finish(inner)
    [leaves] = play.running.values()
    play.submit(function="g")
    play(RunMeanwhile(leaves, [task(3)]))
    assert play.running.get(3) == stays
