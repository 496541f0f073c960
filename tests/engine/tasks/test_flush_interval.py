"""An engine collects results for longer only while it has enough to do."""

import pytest

from parallelz.engine.tasks import flush_interval


@pytest.mark.parametrize(
    ("waiting_count", "period_s"),
    [
        (0, flush_interval.PERIOD_S),
        (50, flush_interval.PERIOD_S),
        (140, 0.01),
        (5000, flush_interval.LONG_PERIOD_S),
    ],
)
def test_results_leave_before_the_work_runs_out(waiting_count, period_s):
    assert flush_interval.period_s(waiting_count, 100e-6) == pytest.approx(period_s)
