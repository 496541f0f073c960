"""Distinguishes exceptions of signal handlers from those of the interrupted code.

A program may limit the time of a call with `signal.alarm` and a handler that raises an
exception. Code that wraps exceptions, or falls back after one, must re-raise it.
"""

from __future__ import annotations

import pickle
import threading

from parallelz.system.python.internals import getsignal
from parallelz.system.python.signal_actions import NUMBERS


def pass_on_signal_error(error: BaseException) -> None:
    """Raise an exception again if the handler of a signal has raised it.

    Call this where exceptions are caught and ignored.
    """
    handlers = map(getsignal, NUMBERS)
    codes = {getattr(handler, "__code__", None) for handler in handlers} - {None}
    trace = error.__traceback__
    while codes and trace is not None:
        if trace.tb_frame.f_code in codes:
            raise error
        trace = trace.tb_next


def has_dumped(pickler: pickle.Pickler, obj: object) -> bool:
    """Try to pickle an object with this pickler, and return whether that has succeeded.

    Any exception counts as a failure, because pickling runs the user's own code.
    """
    try:
        pickler.dump(obj)
    except Exception as error:  # noqa: BLE001 - see above
        pass_on_signal_error(error)
        return False
    return True


def pass_on_interrupt(error: BaseException) -> None:
    """Raise a caught error again if Ctrl-C or a signal handler has caused it.

    A KeyboardInterrupt counts only in the main thread, because only that gets Ctrl-C.
    """
    is_main = threading.current_thread() is threading.main_thread()
    if is_main and isinstance(error, KeyboardInterrupt):
        raise error
    pass_on_signal_error(error)
