"""An engine collects results for longer only while it has enough to do."""

import pytest

from parallelz.engine import pace


@pytest.mark.parametrize(
    ("waiting_count", "period_s"),
    [(0, pace.PERIOD_S), (50, pace.PERIOD_S), (140, 0.01), (5000, pace.LONG_PERIOD_S)],
)
def test_results_leave_before_the_work_runs_out(waiting_count, period_s):
    assert pace.period_s(waiting_count, 100e-6) == pytest.approx(period_s)
