"""Waiting inside a task, whose engine runs other tasks meanwhile; see `system.lending`."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from itertools import islice

from parallelz.client.wire.pending.ledger import Ledger
from parallelz.client.wire.pump import Pump
from parallelz.ids import EngineId, task_id_of
from parallelz.protocol.messages import RunMeanwhile
from parallelz.system.lending import Lender

LEND_AFTER_S = 0.02  # how long a task must wait before it lends its engine
LEND_PERIOD_MAX_S = 0.1
LENT_COUNT_MAX = 100  # how many awaited tasks, the oldest, may use the engine


def wait_in_task(
    pump: Pump,
    ledger: Ledger,
    is_done: Callable[[], bool],
    timeout_s: float | None,
    engine: Lender,
) -> bool:
    """Wait in a task, and lend its engine to the awaited tasks.

    They use it only if no other engine has room. Such a task may take longer than
    `timeout_s`.
    """
    until_s = math.inf if timeout_s is None else time.monotonic() + timeout_s
    pause_s = LEND_AFTER_S
    while True:
        left_s = until_s - time.monotonic()
        if pump.wait(is_done, max(min(pause_s, left_s), 0.0)):
            return True
        if left_s <= pause_s:
            return False
        awaited = list(islice(ledger.awaited, LENT_COUNT_MAX))
        ids = [task_id_of(ledger.session_id, number) for number in awaited]
        pump.control_waiting.append((RunMeanwhile(EngineId(engine.engine_id), ids), ()))
        pump.wait(is_done, 0)  # sends the message
        has_run = engine.run_meanwhile(LEND_AFTER_S)
        pause_s = 0.0 if has_run else min(2 * pause_s + LEND_AFTER_S, LEND_PERIOD_MAX_S)
