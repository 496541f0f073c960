"""Timers that interrupt the main thread: our own, and the one that a program may have set."""

from __future__ import annotations

import contextlib
import signal
import sys
import time
from collections.abc import Iterator

from parallelz.system.processes.own_signals import INTERRUPT_SIGNAL
from parallelz.system.python.internals import getsignal
from parallelz.system.python.signal_actions import Handler

if sys.platform == "win32":
    import ctypes

    _IN_TIMER_THREAD = 0x20  # WT_EXECUTEINTIMERTHREAD
    _AFTER_LAST_CALL = ctypes.c_void_p(-1)  # INVALID_HANDLE_VALUE

    class PeriodicTimer:
        """Calls a handler periodically in the main thread, which must start and stop it.

        The system calls a function of the interpreter that needs no GIL. A thread in Python
        would never run while `re` searches.
        """

        def __init__(self, period_s: float, handler: Handler) -> None:
            self._before = signal.signal(INTERRUPT_SIGNAL, handler)
            self._timer = ctypes.c_void_p()
            period_ms = max(round(1000 * period_s), 1)
            call = ctypes.pythonapi.PyErr_SetInterruptEx, ctypes.c_void_p(INTERRUPT_SIGNAL)
            if not ctypes.windll.kernel32.CreateTimerQueueTimer(
                ctypes.byref(self._timer), None, *call, period_ms, period_ms, _IN_TIMER_THREAD
            ):
                raise ctypes.WinError()

        def stop(self) -> None:
            ctypes.windll.kernel32.DeleteTimerQueueTimer(None, self._timer, _AFTER_LAST_CALL)
            signal.signal(INTERRUPT_SIGNAL, self._before)

    def stop_alarm() -> None:
        """Do nothing, because Windows has no `signal.alarm` that a task could leave running."""

    without_alarm = contextlib.nullcontext

else:
    # Without the enums of the module `signal`, which make `getsignal` ten times slower.
    _SIGALRM = int(signal.SIGALRM)

    class PeriodicTimer:
        """Calls a handler periodically in the main thread, which must start and stop it.

        It uses SIGALRM, and starts when it is created. So the handler can end a query that
        takes too long, even in the middle of a regular expression, when no other thread could
        run.
        """

        def __init__(self, period_s: float, handler: Handler) -> None:
            self._before = signal.signal(_SIGALRM, handler)
            signal.setitimer(signal.ITIMER_REAL, period_s, period_s)

        def stop(self) -> None:
            signal.setitimer(signal.ITIMER_REAL, 0.0)
            signal.signal(_SIGALRM, self._before)

    def stop_alarm() -> None:
        """Stop a timer that a call has left running, so that it interrupts no other call.

        The handler of a `signal.alarm` usually raises an exception, to limit the time of a
        call. If the call fails, many programs forget to stop the timer. Periodic timers keep
        running, because their handlers are meant to outlast the call.
        """
        if callable(getsignal(_SIGALRM)):
            left_s, period_s = signal.getitimer(signal.ITIMER_REAL)
            if left_s and not period_s:
                signal.setitimer(signal.ITIMER_REAL, 0.0)

    @contextlib.contextmanager
    def without_alarm() -> Iterator[None]:
        """Suspend the program's `signal.alarm` during a block, whose time still counts.

        An alarm that became due meanwhile fires right after the block.
        """
        if not callable(handler := getsignal(_SIGALRM)):
            yield
            return
        left_s, period_s = signal.setitimer(signal.ITIMER_REAL, 0.0)
        start_s = time.monotonic()
        try:
            yield
        finally:
            signal.signal(_SIGALRM, handler)
            if left_s:
                left_s -= time.monotonic() - start_s
                signal.setitimer(signal.ITIMER_REAL, max(left_s, 1e-6), period_s)
