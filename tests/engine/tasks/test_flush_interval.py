"""An engine collects results for longer only while it has enough to do."""

import pytest

from parallelz.engine.tasks.flush_interval import PERIOD_S, is_worth_a_report, period_s


@pytest.mark.parametrize(
    ("work_s", "expected_s"), [(0, PERIOD_S), (0.003, PERIOD_S), (0.05, 0.025), (60, 0.12)]
)
def test_the_first_results_leave_when_half_of_the_work_is_done(work_s, expected_s):
    assert period_s(work_s, 0.12, was_idle=True) == pytest.approx(expected_s)


def test_later_results_leave_at_the_end_of_a_batch_unless_that_is_small():
    assert period_s(0.02, 0.12, was_idle=False) > 0.02
    assert is_worth_a_report(0.01, 0.02)
    assert not is_worth_a_report(0.005, 0.02)


def test_the_controller_limits_the_period():
    periods_s = [period_s(60, allowed_s, was_idle=False) for allowed_s in (0, 0.1, 4)]
    assert periods_s == [PERIOD_S, 0.1, 4]
    assert period_s(0.05, 4, was_idle=True) == 0.025  # but no engine runs out of work
