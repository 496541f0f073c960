"""A retry takes an idle engine rather than waiting for a busy one, unless that looks broken."""

from __future__ import annotations

import pytest
from helpers_planner import Play
from helpers_scheduler import NOBODY, ended

from parallelz.scheduler.events import Tick
from parallelz.scheduler.planner import RETRY_PATIENCE_S


def advance(play, span_s):
    """Let time pass, with only those ticks that the scheduler asks for."""
    until_s = play.now_s + span_s
    while (due_s := play.core.next_deadline_s()) is not None and due_s < until_s:
        play.now_s = due_s
        play(Tick(), NOBODY)
    play.now_s = until_s


@pytest.mark.parametrize("hosts", [(2,), (1, 1)])
def test_a_retry_returns_to_its_idle_engine_beside_a_long_task(hosts):
    play = Play(*hosts)
    play.submit(function="serve")
    play.submit(retries=1)
    play.finish(1, ok=False)
    advance(play, RETRY_PATIENCE_S - 0.1)
    assert play.running == {0: 0}
    advance(play, 0.2)
    assert play.running == {0: 0, 1: 1}


def test_retries_wait_longer_if_the_function_keeps_failing_but_not_for_ever():
    play = Play(2)
    play.submit(function="serve")
    play.submit(2, retries=1)
    play.finish(1, ok=False)
    play.finish(2, ok=False)
    advance(play, 1.5 * RETRY_PATIENCE_S)
    assert play.running == {0: 0}
    advance(play, RETRY_PATIENCE_S)
    assert len(play.running) == 2


def test_a_retry_in_a_map_takes_an_engine_that_has_succeeded_since():
    play = Play(2)
    play.submit(3, retries=1)
    play.finish(1, ok=False)
    play.finish(2)
    advance(play, RETRY_PATIENCE_S + 0.1)
    assert play.running == {0: 0, 1: 1}


@pytest.mark.parametrize("retries", [1, 3])
@pytest.mark.parametrize(
    ("hosts", "count"), [((1, 1), 2), ((2,), 6), ((2, 2), 3), ((2, 2), 12)]
)
def test_a_broken_node_does_not_fail_a_map_of_long_tasks(hosts, count, retries):
    play, ends = Play(*hosts), []
    healthy = range(sum(hosts) // 2)
    play.submit(count, retries=retries)
    while play.core.tasks:
        for _ in range(60):  # the healthy engines need an hour
            while broken := [n for n, engine in play.running.items() if engine not in healthy]:
                ends += ended(play.finish(broken[0], ok=False, duration_s=0.001))
            advance(play, 60.0)
        for number in [n for n, engine in play.running.items() if engine in healthy]:
            ends += ended(play.finish(number, duration_s=3600.0))
    assert [status for _, status in ends] == ["ok"] * count
