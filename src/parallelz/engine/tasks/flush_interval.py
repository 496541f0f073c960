"""Decides how long an engine collects results before it sends them.

Each message wakes the controller and a client, which costs as much as hundreds of short tasks.
So with each batch, the controller says how long the engine may collect results
(`scheduler.credit`). But the controller sends more tasks only when it gets results. So an
engine that was idle reports when half of its work is done. From then on, it reports at the end
of each batch, because the next one is already on its way.
"""

from __future__ import annotations

PERIOD_S = 0.002
RESCUE_S = 0.025  # after results are overdue by this, the I/O thread sends them
SHARED_BYTES_MAX = 4 * 1024 * 1024  # the sooner they leave, the sooner their memory is reused
SHARE_MIN = 1 / 3  # of its work; the controller would send nothing new for less


def period_s(work_s: float, allowed_s: float, *, was_idle: bool) -> float:
    """Return for how many seconds an engine may collect results before it sends them.

    Parameters
    ----------
    work_s
        The duration of the tasks whose results are unsent, and of those that are queued.
    allowed_s
        The limit that the controller has sent with the batch (`RunBatch.period_s`).
    was_idle
        Whether the engine has not reported since it had nothing to do.
    """
    wanted_s = work_s / 2 if was_idle else 2 * work_s  # tasks may be slower than expected
    return max(min(wanted_s, allowed_s), PERIOD_S)


def is_worth_a_report(held_s: float, work_s: float) -> bool:
    """Return whether to send results at the end of a batch, before the time limit for that.

    An early report makes the controller send more tasks before the engine runs out of them. But
    it sends nothing new for less than a third of the engine's work.

    `held_s` is how long the engine has collected results. `work_s` is that time plus the
    expected duration of the queued tasks.
    """
    return held_s >= max(SHARE_MIN * work_s, PERIOD_S)
