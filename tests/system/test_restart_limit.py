"""The rule by which a failing process is given up."""

import itertools

import pytest

from parallelz.system.memory.limits import OomCounter
from parallelz.system.restart_limit import RESTARTS_MAX, RestartLimit


@pytest.mark.parametrize("life_s", [0.0, 6.0, 55.0])
def test_a_process_that_keeps_failing_is_given_up_even_if_it_fails_late(life_s):
    limit = RestartLimit()
    answers = [limit.allows_restart(n * life_s) for n in range(RESTARTS_MAX + 1)]
    assert answers == [True] * RESTARTS_MAX + [False]


def test_rare_failures_never_add_up():
    limit = RestartLimit()
    assert all(limit.allows_restart(n * 61.0) for n in range(1000))


def test_refusals_do_not_count_as_restarts():
    limit = RestartLimit(2)
    answers = [limit.allows_restart(now_s) for now_s in (0, 1, 2, 599, 600)]
    assert answers == [True, True, False, False, True]
    assert limit.verdict.startswith("It was restarted 2 times within 10 minutes")


def test_kills_for_memory_count(monkeypatch):
    monkeypatch.setattr(OomCounter, "read", itertools.count().__next__)
    limit = RestartLimit(count_max=2)
    assert [limit.allows_restart(0.0, killed_after_s=30) for _ in "abc"] == [True, True, False]


def test_a_process_that_is_killed_at_work_is_always_replaced(monkeypatch):
    monkeypatch.setattr(OomCounter, "read", lambda _: 0)
    limit = RestartLimit(count_max=2)
    assert all(limit.allows_restart(second, killed_after_s=1.0) for second in range(100))
    at_once = [limit.allows_restart(100.0, killed_after_s=0.1) for _ in range(3)]
    assert at_once == [True, True, False]
