"""Keeps the timer that a task has set with `signal.alarm` from interrupting other tasks.

The handler of such a timer usually raises an exception, to limit the time of a call. If the
call fails, many programs forget to stop the timer. Periodic timers keep running, because their
handlers are meant to outlast the task.
"""

from __future__ import annotations

import contextlib
import signal
import time
from _signal import getsignal  # type: ignore[import-not-found]
from collections.abc import Iterator

HAS_ALARMS = hasattr(signal, "SIGALRM")
# Without the enums of the module `signal`, which make `getsignal` ten times slower.
SIGALRM = int(signal.SIGALRM) if HAS_ALARMS else 0


def stop_alarm() -> None:
    """Stop a timer that the last task has left running."""
    if HAS_ALARMS and callable(getsignal(SIGALRM)):
        left_s, period_s = signal.getitimer(signal.ITIMER_REAL)
        if left_s and not period_s:
            signal.setitimer(signal.ITIMER_REAL, 0.0)


@contextlib.contextmanager
def without_alarm() -> Iterator[None]:
    """Stop the timer of the running task while others run in the block."""
    if not (HAS_ALARMS and callable(getsignal(SIGALRM))):
        yield
        return
    left_s, period_s = signal.setitimer(signal.ITIMER_REAL, 0.0)
    start_s = time.monotonic()
    handler = signal.getsignal(SIGALRM)
    try:
        yield
    finally:
        signal.signal(SIGALRM, handler)
        if left_s:
            left_s -= time.monotonic() - start_s
            signal.setitimer(signal.ITIMER_REAL, max(left_s, 1e-6), period_s)
