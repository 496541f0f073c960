"""The clock that leaves out sleep."""

import time

from parallelz.system.machine.clocks import awake_s


def test_it_counts_seconds():
    outer_s, inner_s = time.monotonic(), awake_s()
    time.sleep(0.1)
    inner_s, outer_s = awake_s() - inner_s, time.monotonic() - outer_s
    tick_s = 0.02  # of both clocks on Windows
    assert 0.1 - 2 * tick_s <= inner_s <= outer_s + 2 * tick_s
