"""How much work an engine gets ahead.

Expected durations come from earlier tasks with the same function. An engine gets one task, and
more as long as everything placed there is expected to take less than its *credit*. That is at
least `PREFETCH_S`, which covers the round trip to the controller. So no task is placed behind a
long one, or one of unknown duration.

While many short tasks wait, the credit is a part of the engine's share of them: large at first,
and smaller towards the end, so that all engines finish at about the same time. An engine is
only refilled when it has used much of its credit, because each refill costs every process a
message, however few tasks it has. With `hwm`, the user sets a fixed number of tasks instead.
"""

from __future__ import annotations

import math

PREFETCH_S = 0.005
CREDIT_MAX_S = 0.4
SILENCE_MAX_S = 0.2  # an engine with short tasks that is silent for longer counts as stuck
LATE_FACTOR = 1.5  # or longer than so many times its load; one that is just late is not
CONTESTED_CREDIT_S = 0.025  # while tasks arrive that should not wait for those placed
CONTESTED_S = 1.0  # for how long after the last of them
SHORT_S = SILENCE_MAX_S / 4  # longer tasks gain nothing from more credit
CREDIT_PER_ENGINE_S = 0.004  # so that the controller has time for the refills of all engines
LOW_WATER = 0.5  # of the credit; engines report when half of their work is done
BACKLOG_ROUNDS = 1.5  # the credit is so small a part of an engine's share of the waiting tasks
PLACED_COUNT_MAX = 65_536
PARTS_MAX = 2  # in which an engine gets its credit
REST_FACTOR = 1.5  # a batch is not cut unless it is so many times as large as the part
PART_MIN_S = PREFETCH_S / 16  # less work is not worth waking a second engine
# What a part costs, for each engine there is: the more take turns, the colder their caches are.
MESSAGE_PER_ENGINE_S = 0.0001
MESSAGE_MAX_S = 0.0012
RECALL_S = 5e-6  # what taking back a task costs the controller and its engine
RECALL_PER_ENGINE_S = 0.002  # and the messages for that
FOLLOWING_S = 0.1  # for how long a client is believed that has announced more of a map
SURPLUS_S = 0.02  # an engine with more work than this shares it with an idle one
SURPLUS_SHARE = 0.03  # of the time for which engines have been busy; less is not worth recalls
PAUSE_MAX_S = 0.02
PAUSE_SHARE = 1 / 8  # of an engine's work
PAUSE_ENGINE_COUNT_MIN = 8  # fewer send hardly more than one report in a pause


def credit_s(
    task_s: float,
    waiting_count: int,
    placed_count: int,
    engine_count: int,
    *,
    is_contested: bool,
) -> float:
    """Return the credit of an engine for short tasks, given how many wait for how many."""
    share_s = waiting_count * task_s / (BACKLOG_ROUNDS * engine_count)
    whole_share_s = (waiting_count + placed_count) * task_s / engine_count
    least_s = min(engine_count * CREDIT_PER_ENGINE_S, whole_share_s)
    wanted_s = max(min(share_s, CREDIT_MAX_S), least_s)
    if is_contested:
        wanted_s = min(wanted_s, CONTESTED_CREDIT_S)
    return max(min(wanted_s, PLACED_COUNT_MAX * task_s), PREFETCH_S)


def pause_s(placed_s: float, engine_count: int) -> float:
    """Return for how long reports may gather while the engines have so much work together.

    Handling ten at a time costs the controller half as much as waking up for each.
    """
    if engine_count < PAUSE_ENGINE_COUNT_MIN or placed_s <= engine_count * CONTESTED_CREDIT_S:
        return 0.0
    return min(placed_s / engine_count * PAUSE_SHARE, PAUSE_MAX_S)


def recall_cost_s(placed_count: int, engine_count: int) -> float:
    """Return how long it takes to recall the tasks of so many engines and place them again."""
    return placed_count * RECALL_S + (engine_count - 1) * RECALL_PER_ENGINE_S


def silence_s(load_s: float, cost_s: float) -> float:
    """Return after how long without a report an engine with this load counts as stuck.

    On a busy host, all engines are late at once, and recalls would make them later still. So it
    is cheaper to wait as long as the recall of all tasks would take, `cost_s`.
    """
    return min((load_s + cost_s) * LATE_FACTOR, SILENCE_MAX_S)


def surplus_s(busy_s: float, cost_s: float) -> float:
    """Return how much work an engine may keep while others idle, `busy_s` into a map."""
    return min(max(busy_s * SURPLUS_SHARE, SURPLUS_S + cost_s), SILENCE_MAX_S / 2)


def idle_part_s(following_s: float, engine_count: int) -> float:
    """Return the least work for an idle engine, given how much of a map is still to arrive.

    Spreading each slice over all engines would cost a message for every few tasks.
    """
    least_s = min(engine_count * CREDIT_PER_ENGINE_S, following_s / engine_count / PARTS_MAX)
    return max(least_s, PART_MIN_S)


def part_count(
    task_s: float, waiting_count: int, engine_count: int, taker_count: int, least_s: float
) -> int:
    """Return an engine's share of the waiting tasks, which takes about `least_s` or more."""
    # Fewer parts take longer to run, and more take longer to send.
    message_s = min(engine_count * MESSAGE_PER_ENGINE_S, MESSAGE_MAX_S)
    least_s = max(least_s, math.sqrt(waiting_count * task_s * message_s))
    return max(math.ceil(waiting_count / taker_count), round(least_s / task_s), 1)
