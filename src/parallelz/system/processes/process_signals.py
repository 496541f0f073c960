"""Signals from one process to another.

Windows has none, so there they reach only processes that have called `receive_signals`.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Callable, Iterable, Iterator

from parallelz.system.processes.own_signals import signal_self

if sys.platform == "win32":
    from parallelz.system.processes import windows_processes as windows

    # The numbers of Linux. Only SIGKILL has an effect.
    SIGKILL, SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGURG = 9, 17, 18, 19, 20, 23
    HANG_UP = signal.SIGBREAK
else:
    SIGKILL, SIGCHLD, SIGCONT = signal.SIGKILL, signal.SIGCHLD, signal.SIGCONT
    SIGSTOP, SIGTSTP, SIGURG = signal.SIGSTOP, signal.SIGTSTP, signal.SIGURG
    HANG_UP = signal.SIGHUP  # the terminal was closed


def signals_named(*names: str) -> list[signal.Signals]:
    """Return the signals with these names, such as "SIGHUP", that this system has."""
    return [signal.Signals[name] for name in names if name in signal.Signals.__members__]


def send_signal(pid: int, number: int) -> None:
    """Send a signal; 0 only checks that the process exists.

    Raises
    ------
    ProcessLookupError, PermissionError
        If it does not exist, or belongs to another user.
    """
    if sys.platform == "win32":
        with windows.Handle(pid, may_end=True) as process:
            if process.has_ended():
                raise ProcessLookupError(f"process {pid} has ended")
            is_taken = number != SIGKILL and process.notify(number)
            if not is_taken and number in (SIGKILL, signal.SIGTERM):
                process.end_by(number)
    else:
        os.kill(pid, number)


_deliver: Callable[[int], object] | None = None
_wake: Callable[[], object] | None = None


def receive_signals(deliver: Callable[[int], object] = signal_self) -> None:
    """Let `send_signal` reach the handlers of this process.

    Where the system does not run handlers itself, a thread calls `deliver` with each signal.
    That of the latest call counts.
    """
    global _deliver
    if sys.platform == "win32":
        earlier, _deliver = _deliver, deliver
        if earlier is None:
            windows.listen(_take)


def wake_for_signals(wake: Callable[[], object] | None) -> None:
    """Register a function that wakes the main thread when a child exits or a signal comes.

    None removes the function.
    """
    global _wake
    if sys.platform == "win32":
        _wake = wake
    else:  # where any handled signal interrupts the wait
        signal.signal(SIGCHLD, signal.SIG_DFL if wake is None else lambda *_: wake())


if sys.platform == "win32":

    def wake_main_thread() -> None:
        """Wake the main thread from its wait, with the function given to `wake_for_signals`.

        On Windows, neither a child's exit nor an emulated signal interrupts a wait.
        """
        if (wake := _wake) is not None:
            wake()

    def _take(number: int) -> None:
        if _deliver is not None:
            _deliver(number)
            wake_main_thread()


@contextlib.contextmanager
def blocked(numbers: Iterable[int]) -> Iterator[None]:
    """Delay these signals until the end of the `with` block; on Windows, do nothing.

    Use it around a fork, so that no signal reaches the child before it has set its own
    handlers.
    """
    if sys.platform == "win32":
        yield
    else:
        signal.pthread_sigmask(signal.SIG_BLOCK, held := list(numbers))
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, held)
