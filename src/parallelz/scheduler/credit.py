"""How much work an engine gets ahead, how long it collects results, and when it is late.

A message costs the controller about the same, however few tasks it has. So the number of busy
engines sets a *pace*: how often the controller can afford to hear from each and to refill it.
An engine collects results for one *period*, which is the pace, but at least `PERIOD_MIN_S`. If
two or more tasks fit into a period, it gets a *stock* of them. Its *credit* is then most of its
share of the waiting tasks: `STOCK_PERIODS` at most, and down to twice the pace towards the end,
so that all engines finish together. It is refilled when half of that is used, and is late after
two periods of silence.

For all other tasks, the credit is `PREFETCH_S`. So nothing is placed behind a long task, or one
of unknown duration. Expected durations come from earlier tasks with the same function. With
`hwm`, the user sets a fixed number of tasks instead.
"""

from __future__ import annotations

import math

# What things cost; `benchmarks.scale` measures the first.
MESSAGE_S = 0.0002  # of the controller's time, for a report or a refill
RECALL_S = 5e-6  # for each task that is taken back
PREFETCH_S = 0.005  # covers a round trip to the controller

# What the controller may spend on reports and refills, as shares of its time.
BUDGET = 0.1
BUDGET_MAX = 0.4  # so that results show within `PERIOD_MAX_S`; beyond it, they take longer

# What users may wait for.
MOMENT_S = 0.02  # not worth a message
PERIOD_MIN_S = 0.1
PERIOD_MAX_S = 0.8

STOCK_PERIODS = 4
MARGIN = 1.5  # tasks may take so many times as long as expected
PLACED_COUNT_MAX = 65_536


def pace_s(engine_count: int) -> float:
    """Return the seconds between two reports of an engine that the controller can afford."""
    round_s = engine_count * 2 * MESSAGE_S
    return max(min(round_s / BUDGET, PERIOD_MAX_S), round_s / BUDGET_MAX)


def period_s(pace_s: float) -> float:
    """Return for how many seconds an engine may collect results before it reports them."""
    return max(pace_s, PERIOD_MIN_S)


def credit_s(pace_s: float, waiting_s: float, placed_s: float) -> float:
    """Return how many seconds of short tasks an engine may get in advance.

    `waiting_s` and `placed_s` are this engine's share of the work that is still queued, and of
    the work that engines already have.
    """
    ample_s = min(waiting_s / MARGIN, STOCK_PERIODS * period_s(pace_s))
    return max(ample_s, min(2 * pace_s, waiting_s + placed_s))


def part_s(work_s: float, engine_count: int) -> float:
    """Return the least work, in seconds, that is worth a message to one engine.

    `work_s` is the work that is to be divided among `engine_count` engines. With smaller parts,
    sending would take longer than it saves.
    """
    warm_s = math.sqrt(work_s * MESSAGE_S)
    # The more engines take turns, the colder their caches are, which matters for tiny parts.
    cold_s = warm_s * math.sqrt(math.log2(engine_count))
    return max(warm_s, min(cold_s, PREFETCH_S))


def pause_s(placed_s: float, engine_count: int) -> float:
    """Return for how many seconds the controller may leave the reports of engines unread.

    `placed_s` is the work that all engines have together; the pause is 0 unless they have
    plenty. Handling several reports at a time costs the controller half as much as waking up
    for each.
    """
    are_several = engine_count * MOMENT_S > PERIOD_MIN_S
    return MOMENT_S if are_several and placed_s > engine_count * PERIOD_MIN_S else 0.0


def recall_cost_s(placed_count: int, engine_count: int) -> float:
    """Estimate the seconds that it takes to get queued tasks back from busy engines.

    `engine_count` engines hold `placed_count` tasks between them.
    """
    return placed_count * RECALL_S + pace_s(engine_count - 1) / 2


def silence_s(load_s: float, cost_s: float, period_s: float) -> float:
    """Return after how many seconds without a report an engine counts as late.

    `load_s` is the expected duration of its tasks, and `period_s` is how long it may collect
    results. On a busy host, all engines are late at once, and taking their tasks back would
    make them later still. So `cost_s`, the cost of taking back all tasks, is added to the wait.
    """
    return min((load_s + cost_s) * MARGIN, 2 * period_s)


def surplus_s(cost_s: float, period_s: float) -> float:
    """Return how many seconds of work an engine may keep while others are idle."""
    return min(MOMENT_S + cost_s, period_s)
