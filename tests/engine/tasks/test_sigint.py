"""A SIGINT that arrives just before a wait must not lie there until the wait is over."""

import math
import signal
from unittest.mock import MagicMock

from parallelz.engine.tasks import interrupts as module
from parallelz.system.processes.own_signals import INTERRUPT_SIGNAL


def test_the_main_thread_is_woken_until_it_has_run_the_handler(monkeypatch):
    sent = []
    monkeypatch.setattr(module, "signal_main_thread", sent.append)
    monkeypatch.setattr(module, "INTERRUPT_PERIOD_S", 0.0)
    fake_runner = MagicMock(running=None, has_to_interrupt=False)
    interrupts = module.Interrupts(fake_runner, MagicMock())
    usual = signal.signal(signal.SIGINT, interrupts.on_sigint)
    try:
        interrupts.send_sigint()
        interrupts.tick()
        interrupts.tick()
        signal.raise_signal(signal.SIGINT)
        interrupts.tick()
    finally:
        signal.signal(signal.SIGINT, usual)
    assert sent == [signal.SIGINT, INTERRUPT_SIGNAL, INTERRUPT_SIGNAL]
    assert interrupts.due_s == math.inf
