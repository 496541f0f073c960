"""A process interrupts its own main thread, from another thread or with a timer."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
import threading
import time

import pytest

from parallelz.system.processes.own_signals import INTERRUPT_SIGNAL, signal_main_thread
from parallelz.system.signals.timers import PeriodicTimer


class RaisesOnce:
    """A handler that waits until the test is ready for its error."""

    is_ready = False

    def __call__(self, *_: object) -> None:
        if self.is_ready:
            self.is_ready = False
            raise TimeoutError

    def during(self, function, *args) -> None:
        self.is_ready = True
        function(*args)


def test_another_thread_ends_a_sleep() -> None:
    handler, is_over = RaisesOnce(), threading.Event()

    def insist() -> None:
        while not is_over.wait(0.02):
            signal_main_thread(INTERRUPT_SIGNAL)

    before, start_s = signal.signal(INTERRUPT_SIGNAL, handler), time.monotonic()
    (thread := threading.Thread(target=insist)).start()
    try:
        with pytest.raises(TimeoutError):
            handler.during(time.sleep, 30)
    finally:
        is_over.set()
        thread.join()
        signal.signal(INTERRUPT_SIGNAL, before)
    assert time.monotonic() - start_s < 25


def test_a_timer_interrupts_a_search_that_holds_the_gil() -> None:
    timer = PeriodicTimer(0.02, handler := RaisesOnce())
    try:
        with pytest.raises(TimeoutError):
            handler.during(re.search, "(a+)+$", "a" * 30 + "!")
    finally:
        timer.stop()


@pytest.mark.process
@pytest.mark.parametrize("call", ["kill_self()", "die_by(2)", "signal_self(15)"])
def test_a_process_ends_at_once(call: str) -> None:
    code = f"from parallelz.system.processes.own_signals import *; {call}; print('alive')"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, check=False)
    assert done.returncode != 0
    assert done.stdout + done.stderr == b""
