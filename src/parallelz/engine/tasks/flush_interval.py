"""Decides how long an engine collects results before it sends them.

Each message wakes the controller and a client, which costs as much as hundreds of short tasks.
But the controller sends more tasks only when it gets results. So an engine that was idle
reports when half of its work is done. From then on, it reports at the end of each batch,
because the next one is already on its way.
"""

from __future__ import annotations

PERIOD_S = 0.002
LONG_PERIOD_S = 0.12  # so that users see results within about 0.1 s
SHARED_BYTES_MAX = 4 * 1024 * 1024  # the sooner they leave, the sooner their memory is reused
SHARE_MIN = 1 / 3  # of its work; the controller would send nothing new for less
UNACKNOWLEDGED_COUNT = 3  # of reports that are usually on their way
BEHIND_FACTOR_MAX = 5


def period_s(work_s: float, unacknowledged_count: int, *, was_idle: bool) -> float:
    """Return for how long to collect results at most.

    Parameters
    ----------
    work_s
        The duration of the tasks whose results are in hand, and of those that wait.
    unacknowledged_count
        Of earlier reports. If there are many, the controller is behind, and gets fewer.
    was_idle
        Whether the engine has not reported since it had nothing to do.
    """
    factor = min(max(unacknowledged_count - UNACKNOWLEDGED_COUNT, 1), BEHIND_FACTOR_MAX)
    wanted_s = work_s / 2 if was_idle else 2 * work_s  # tasks may be slower than expected
    return min(max(wanted_s, PERIOD_S), LONG_PERIOD_S * factor)


def is_worth_a_report(held_s: float, work_s: float) -> bool:
    """Return whether to report at the end of a batch, before the period is over."""
    return held_s >= max(SHARE_MIN * work_s, PERIOD_S)
