"""Tasks reserve only what other processes leave, and small ones delay no large one."""

from __future__ import annotations

from itertools import accumulate, permutations

from helpers_planner import GB, Play
from helpers_scheduler import NOBODY, engine_session
from hypothesis import given
from hypothesis import strategies as st

from parallelz.protocol.messages import EnginesMeasured, Usage
from parallelz.scheduler.events import MeasureHost, Tick
from parallelz.scheduler.headroom import spare_bytes


def measure(play, available_gb, task_gb=0):
    usage = {engine_session(each): Usage(0, GB) for each in play.core.roster.engines}
    sizes = {engine_session(each): task_gb * GB for each in play.running.values()}
    play(EnginesMeasured(usage, available_gb * GB, sizes))


def wait(play):
    play.now_s = play.core.next_deadline_s()
    return play(Tick(), NOBODY)


def test_reservations_follow_what_the_program_takes_and_frees():
    play = Play(6, available_bytes=60 * GB)
    play.submit(10, memory_bytes=10 * GB)
    assert len(play.running) == 1
    measure(play, 17, task_gb=8)
    assert len(play.running) == 2
    assert [type(action) for action in wait(play)] == [MeasureHost]
    measure(play, 25, task_gb=8)
    assert len(play.running) == 4
    assert not play.warnings


def test_a_new_map_does_not_trust_the_figure_of_the_last():
    play = Play(3, available_bytes=60 * GB)
    play.submit(memory_bytes=10 * GB)
    measure(play, 60)
    play.finish(0)
    assert play.core.next_deadline_s() is None
    play.submit(3, memory_bytes=10 * GB)
    measure(play, 25)
    assert len(play.running) == 2


def test_a_silent_supervisor_delays_tasks_only_once():
    play = Play(3, available_bytes=25 * GB)
    play.submit(9, memory_bytes=10 * GB)
    wait(play)
    wait(play)
    play.finish(0)
    assert list(play.running) == [1, 2]


def test_tasks_that_want_more_than_is_left_run_one_at_a_time_with_a_warning():
    play = Play(3, available_bytes=60 * GB)
    play.submit(3, memory_bytes=30 * GB)
    for number in range(3):
        measure(play, 20)
        assert list(play.running) == [number]
        play.finish(number)
    (warning,) = play.warnings
    assert "leave only 20 GB on node0" in warning


def test_small_tasks_use_what_the_waiting_one_will_leave():
    play = Play(8)
    play.submit(memory_bytes=30 * GB)
    play.submit(memory_bytes=55 * GB)
    play.submit(5, memory_bytes=4 * GB)
    assert list(play.running) == [0, 2, 3]
    play.finish(0)
    assert list(play.running) == [2, 3, 1]


@given(st.integers(0, 20), st.lists(st.integers(0, 20), max_size=4), st.integers(0, 100))
def test_spare_memory_is_the_most_that_delays_nothing_in_any_order(free, reserved, wanted):
    wanted = min(wanted, free + sum(reserved))

    def waits(taken):
        frees = (accumulate(order, initial=free - taken) for order in permutations(reserved))
        return [sum(each < wanted for each in in_turn) for in_turn in frees]

    harmless = [taken for taken in range(free + 1) if waits(taken) == waits(0)]
    assert spare_bytes(free, wanted, reserved) == max(harmless)
