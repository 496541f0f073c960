"""Tasks with `host_retries` run again after the loss of their host, and for nothing else."""

from __future__ import annotations

import pytest
from helpers_planner import Play
from helpers_scheduler import ended, engine_session, lose, task

from parallelz.protocol.messages import CancelTasks, EngineDied
from parallelz.scheduler.events import EndBatch, Tick


def preempt(number):
    return EngineDied(engine_session(number), "SIGTERM", 1, is_terminated=True)


@pytest.mark.parametrize("death", [lose, preempt])
def test_a_lost_host_costs_no_item_and_gives_one_warning(death):
    play = Play(2, 2)
    play.submit(4, host_retries=3)
    assert not ended(play(death(0)) + play(death(1)))
    play.running = {number: engine for number, engine in play.running.items() if engine > 1}
    assert play.run(lambda _: False) == ["ok"] * 4
    (warning,) = play.warnings
    assert "node0" in warning


@pytest.mark.parametrize("retries", [0, 1])
def test_an_item_that_takes_its_hosts_down_fails_in_the_end(retries):
    play = Play(*[1] * 6)
    play.submit(host_retries=3, retries=retries)
    for _ in range(3 + retries):
        assert not ended(play(lose(play.running[0])))
    (end,) = (each for each in play(lose(play.running[0])) if isinstance(each, EndBatch))
    assert "repeated 3 times" in end.error.evalue


def test_errors_crashes_and_cancelled_items_are_not_repeated():
    play = Play(1, 1, 1, 1)
    play.submit(3, host_retries=3)
    assert ended(play.finish(0, ok=False)) == [(0, "error")]
    assert ended(play(lose(play.running[1], "SIGSEGV", 1))) == [(1, "engine-lost")]
    play(CancelTasks(1, [task(2)], 1.0))
    assert ended(play(lose(play.running[2]))) == [(2, "aborted")]
    assert not play.warnings


def test_time_on_a_dead_host_does_not_count_as_an_overrun():
    play = Play(1, 1)
    play.submit(host_retries=3, max_runtime_s=5.0)
    play.now_s += 17
    play(Tick())
    assert not ended(play(lose(play.running[0])))
    assert ended(play.finish(0)) == [(0, "ok")]
