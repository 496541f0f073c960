"""Reads and preserves the *action* of a signal: the handler and flags that the system has.

Python knows only its own handlers. `signal.signal` erases one that C code has set, as polars,
MPI and `faulthandler.register` do, and `signal.getsignal` does not show it.
"""

from __future__ import annotations

import functools
import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

from parallelz.system.python.internals import getsignal, set_handler

Handler = Callable[[int, FrameType | None], object]

# Plain numbers, without the enums of the module `signal`, which make it ten times
# slower. `SIGPROF` is missing, because its handlers only look at the interrupted function.
NUMBERS = tuple(
    int(getattr(signal, name))
    for name in (
        "SIGINT",
        "SIGALRM",
        "SIGTERM",
        "SIGHUP",
        "SIGQUIT",
        "SIGUSR1",
        "SIGUSR2",
        "SIGURG",  # by which engines interrupt a task
        "SIGBREAK",  # the same on Windows
        "SIGVTALRM",
        "SIGXCPU",
    )
    if hasattr(signal, name)
)

# More than any ``struct sigaction`` has. The first is the handler; all zero is the default.
_ACTION_WORDS = 64


@functools.cache
def _system() -> tuple[Callable[[int, object, object], object], Callable[[], Any]]:
    """Return C's function `sigaction`, and a function that creates an empty struct for it.

    Without it, as on Windows, all actions look like the default, and setting one does nothing.
    """
    try:
        import ctypes  # slow to import

        # A `PyDLL` keeps the GIL, so no other thread runs while an action is missing.
        return ctypes.PyDLL(None).sigaction, ctypes.c_size_t * _ACTION_WORDS
    except AttributeError, ImportError, OSError, TypeError:
        return lambda *_: None, lambda: [0]


def exchange_handler(number: int, handler: Handler) -> None:
    """Replace a signal's Python handler, without disturbing a handler that C code has set."""
    sigaction, new_action = _system()
    sigaction(number, None, action := new_action())
    try:
        set_handler(number, handler)
    finally:  # the handler may already raise an exception
        sigaction(number, action, None)


def _native_handler(number: int) -> int:
    """Return the address of the C function that handles a signal; 0 for the default."""
    sigaction, new_action = _system()
    sigaction(number, None, action := new_action())
    return int(action[0])


class FallbackHandler:
    """A signal handler that is installed only if the program has set none of its own."""

    def __init__(self, number: int, handler: Handler) -> None:
        self._number, self._handler = number, handler
        self._of_python = 0  # the C function that calls all handlers in Python

    def install(self) -> None:
        """Set the handler, unless the signal has one, or this is not the main thread."""
        is_free = getsignal(self._number) in (signal.SIG_DFL, self._handler)
        if is_free and not _native_handler(self._number) and _is_main_thread():
            signal.signal(self._number, self._handler)
            self._of_python = _native_handler(self._number)

    def remove(self) -> None:
        """Restore the default action, unless another handler was set, which may call this one.

        After a call in another thread, `signal.getsignal` still shows the unused handler.
        """
        is_ours = getsignal(self._number) is self._handler
        if not is_ours or _native_handler(self._number) not in (0, self._of_python):
            return
        if _is_main_thread():
            signal.signal(self._number, signal.SIG_DFL)
        else:
            sigaction, new_action = _system()
            sigaction(self._number, new_action(), None)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()
