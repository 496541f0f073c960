"""What the scheduler does after the kernel has killed a task for lack of memory."""

from __future__ import annotations

import random

import pytest
from helpers_planner import GB, Play
from helpers_scheduler import ME, NOBODY, ended, engine_session, finish
from msgspec.structs import replace

from parallelz.ids import task_id_of
from parallelz.protocol.messages import EngineDied, RunMeanwhile
from parallelz.protocol.outputs import Outputs
from parallelz.scheduler.events import EndBatch, RecallTasks, Tick
from parallelz.scheduler.throttles import OTHERS_WAIT_S, WARNING_DELAY_S


def kill(play, number, size=10 * GB):
    """Kill the engine of a task and replace it; return the actions."""
    engine = play.core.roster.engines[play.running.pop(number)]
    session_id, count = engine.info.session_id, engine.ended_count + 1
    actions = play(EngineDied(session_id, "killed", count, killed_bytes=size))
    play.join(1, engine.info.peer.host)
    return actions


def tick_until(play, is_done):
    """Let the scheduler's own timers fire, of which it needs only a few."""
    for _ in range(5):
        if not is_done():
            play.now_s = play.core.next_deadline_s()
            play(Tick(), NOBODY)


def error_in(actions):
    (end,) = [action for action in actions if isinstance(action, EndBatch)]
    return end.error.evalue


def finish_with(play, number, *, ok=True, **facts):
    event = replace(finish(number, ok=ok), outputs=Outputs(**facts))
    return play(event, engine_session(play.running.pop(number)))


def test_one_fewer_runs_on_that_host_until_the_function_has_no_tasks():
    play = Play(4, 2)
    play.submit(20)
    error = error_in(kill(play, 0))
    assert all(part in error for part in ("10 GB", "64 GB", "retries=1", "memory="))
    assert len(play.running) == 3 + 2
    text = "memory ran out on node0, so it now runs at most 3 tasks of f at once"
    assert text in play.why(10)
    assert text in str(play.overview().queues)
    play.submit(function="g")
    assert 20 in play.running
    assert play.run(lambda engine: False) == ["ok"] * 20
    play.submit(10)
    assert len(play.running) == 6


def test_the_one_warning_has_the_size_of_a_whole_task():
    play = Play(4)
    play.submit(20)
    kill(play, 0)
    kill(play, 1)
    finish_with(play, 2, peak_memory=30 * GB)
    kill(play, 3)
    play.run(lambda engine: False)
    (warning,) = play.warnings
    assert "at most 2 tasks of f" in warning
    assert 'memory="33GB"' in warning


def test_the_warning_does_not_wait_for_long_tasks():
    play = Play(4)
    play.submit(4)
    kill(play, 0)
    tick_until(play, lambda: play.warnings)
    assert play.now_s == pytest.approx(WARNING_DELAY_S, abs=1)
    assert 'memory="17.6GB"' in play.warnings[0]  # four did not fit into 64 GB


def test_the_retry_runs_alone_and_is_too_large_if_it_dies_again():
    play = Play(3)
    play.submit(2, retries=1)
    play.submit(5, function="g")
    kill(play, 0)
    assert "waits until it can run alone" in play.why(0)
    play.finish(1)
    play.finish(2)
    play.join(1)
    assert list(play.running) == [0]
    assert "runs again alone" in play.why(5)
    assert "too large: it had reached 60 GB, and the limit" in error_in(kill(play, 0, 60 * GB))
    assert len(play.running) == 4


def test_the_second_of_two_victims_was_not_alone():
    play = Play(2)
    play.submit(2)
    kill(play, 0)
    assert "beside others" in error_in(kill(play, 1))


def test_a_task_that_is_too_large_slows_down_no_other():
    play = Play(3)
    play.submit()
    assert "too large" in error_in(kill(play, 0))
    play.submit(3)
    assert len(play.running) == 3
    assert not play.warnings


def test_a_task_that_had_not_started_is_no_victim():
    play = Play(3)
    play.submit(2)
    play(EngineDied(engine_session(play.running.pop(0)), "killed", 0, killed_bytes=1))
    assert sorted(play.running) == [0, 1]


def test_a_killed_program_counts_like_a_killed_engine():
    play = Play(2)
    play.submit(4, retries=1)
    finish_with(play, 0, ok=False, killed_bytes=GB)
    for number in (1, 0, 2, 3):
        assert list(play.running) == [number]
        play.finish(number)


def test_tasks_that_are_queued_on_engines_come_back():
    play = Play(2)
    play.submit()
    play.finish(0, duration_s=1e-5)
    play.submit(8)
    assert any(isinstance(action, RecallTasks) for action in kill(play, 1))


def beside_a_server():
    """Return a cluster in which task 1 was killed beside task 0, and its retry has started."""
    play = Play(3)
    play.submit(function="serve")
    play.submit(3, retries=1)
    kill(play, 1)
    play.finish(2)
    assert list(play.running) == [0]
    tick_until(play, lambda: 1 in play.running)
    assert play.now_s == pytest.approx(OTHERS_WAIT_S, abs=1)
    assert list(play.running) == [0, 1]
    return play


def test_the_retry_waits_only_briefly_for_a_task_of_another_function():
    play = beside_a_server()
    assert play.core.next_deadline_s() is None
    play.finish(1)
    assert list(play.running) == [0, 3]


def test_a_retry_that_dies_beside_another_function_is_not_called_too_large():
    play = beside_a_server()
    assert "beside tasks of other functions" in error_in(kill(play, 1))
    assert list(play.running) == [0, 3]


def test_the_retry_waits_for_its_own_function_however_long_that_takes():
    play = Play(3)
    play.submit(2, retries=1)
    kill(play, 0)
    play.now_s += 100 * OTHERS_WAIT_S
    play(Tick(), NOBODY)
    assert list(play.running) == [1]


def test_a_task_that_waits_for_subtasks_does_not_count():
    play = Play(2)
    play.submit(3)
    kill(play, 1)
    assert list(play.running) == [0]
    play(RunMeanwhile(play.running[0], [task_id_of(ME, 2)]))
    assert list(play.running) == [0, 2]


@pytest.mark.parametrize("seed", range(30))
@pytest.mark.parametrize("retries", [0, 1])
def test_tasks_that_fit_alone_finish_whichever_the_kernel_kills(seed, retries):
    chance = random.Random(seed)
    counts = [chance.randint(1, 6) for _ in range(chance.randint(1, 3))]
    sizes = [chance.randint(1, 64) for _ in range(40)]
    play, ends, kill_count = Play(*counts), [], 0
    play.submit(len(sizes), retries=retries)
    while play.running:
        hosts = play.core.board.planner.hosts.of
        number = chance.choice(list(play.running))
        host = hosts[play.running[number]]
        is_full = (
            sum(sizes[n] for n, engine in play.running.items() if hosts[engine] is host) > 64
        )
        kill_count += is_full
        ends += ended(kill(play, number) if is_full else play.finish(number))
    assert len(ends) == len(sizes)
    assert kill_count <= sum(count - 1 for count in counts)
    assert sum(status != "ok" for _, status in ends) == (0 if retries else kill_count)
    assert sum("memory ran out" in text for text in play.warnings) == bool(kill_count)
