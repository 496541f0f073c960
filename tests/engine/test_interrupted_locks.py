"""An engine's interrupt never leaves one of its own locks held."""

import os
import signal
import threading
from types import SimpleNamespace

import pytest

from parallelz.engine.tasks.interrupts import Interrupts
from parallelz.errors import PACKAGE_DIR

LOOP = "while True:\n    with lock:\n        pass"


@pytest.mark.posix(reason="it needs timers")
def test_an_interrupt_at_any_moment_releases_the_lock():
    orders = []
    runner = SimpleNamespace(
        running=object(),
        is_interrupted=False,
        is_to_interrupt=lambda _: orders and orders.pop(),
    )
    lock, code = threading.Lock(), compile(LOOP, os.path.join(PACKAGE_DIR, "ours.py"), "exec")

    def interrupt_loop():
        orders.append(True)
        exec(code, {"lock": lock})

    before = signal.signal(signal.SIGPROF, Interrupts(runner, None).on_task_signal)
    signal.setitimer(signal.ITIMER_PROF, 0.001, 0.001)
    try:
        for _ in range(20):
            with pytest.raises(KeyboardInterrupt):
                interrupt_loop()
            assert not lock.locked()
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, before)
