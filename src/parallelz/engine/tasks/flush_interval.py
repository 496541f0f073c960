"""Decides how long an engine collects results before it sends them.

Each message wakes the controller and a client, which costs as much as hundreds of short tasks.
But the controller sends more tasks only when it gets results. So an engine that has much work
waiting collects results for longer, and reports shortly before it would run out.
"""

from __future__ import annotations

PERIOD_S = 0.002
LONG_PERIOD_S = 0.02
RESERVE_S = 0.004  # of waiting work, which lasts until new tasks arrive


def period_s(waiting_count: int, task_s: float) -> float:
    """Return for how long to collect results, given the tasks that wait and their duration."""
    return min(max(waiting_count * task_s - RESERVE_S, PERIOD_S), LONG_PERIOD_S)
