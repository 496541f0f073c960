"""Estimates what the frames of a failed task keep alive: memory and open resources."""

from __future__ import annotations

import gc
import logging
import sys
import threading
import types
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple

OBJECTS_COUNT_MAX = 5_000  # to visit, which takes milliseconds
ITEMS_COUNT_MAX = 1_000  # of one list or dictionary
SMALL_NBYTES = 64  # for each object beyond these limits

_SHARED = (type, types.ModuleType, types.FunctionType, types.FrameType, logging.Logger)
"""Objects that live on anyway, or that lead to everything else in the process."""
_LOCKS = (type(threading.Lock()), type(threading.RLock()))


class Held(NamedTuple):
    """The memory and resources that only the frames keep alive."""

    nbytes: int
    opened: str  # the type of something that is open, such as a file; "": there is none


def held_by(errors: Iterable[BaseException], others: Iterable[object] = ()) -> Held:
    """Return what the frames of errors hold.

    Parameters
    ----------
    others
        Objects that live on anyway. They do not count.
    """
    seen = {id(other) for other in (*others, sys.stdout, sys.stderr, sys.stdin)}
    waiting: list[object] = [value for error in errors for value in _locals_of(error)]
    nbytes = count = 0
    while waiting and count < OBJECTS_COUNT_MAX:
        value = waiting.pop()
        if id(value) in seen or isinstance(value, _SHARED):
            continue
        seen.add(id(value))
        count += 1
        if _is_open(value):
            return Held(nbytes, type(value).__name__)
        nbytes += _nbytes_of(value)
        if isinstance(value, list | tuple | dict | set | frozenset):
            nbytes += SMALL_NBYTES * max(len(value) - ITEMS_COUNT_MAX, 0)
            waiting += islice(value, ITEMS_COUNT_MAX)
            if isinstance(value, dict):
                waiting += islice(value.values(), ITEMS_COUNT_MAX)
        else:
            waiting += gc.get_referents(value)
    return Held(nbytes + SMALL_NBYTES * len(waiting), "")


def _locals_of(error: BaseException) -> Iterator[object]:
    trace = error.__traceback__
    while trace is not None:
        frame, trace = trace.tb_frame, trace.tb_next
        if frame.f_locals is not frame.f_globals:  # otherwise these are the engine's names
            yield from frame.f_locals.values()


def _nbytes_of(value: object) -> int:
    """Return the size of one object, without calling code that is written in Python.

    That could be slow: pandas inspects each string in a column.
    """
    kind = type(value)
    if _is_builtin(getattr(kind, "nbytes", None)):  # arrays of numpy, torch, Arrow and others
        return int(value.nbytes)  # type: ignore[attr-defined]
    if _is_builtin(kind.__sizeof__):
        return value.__sizeof__()
    return object.__sizeof__(value)


def _is_open(value: object) -> bool:
    """Return whether an object is a file, a connection or a lock that others may wait for."""
    if isinstance(value, _LOCKS):
        return _is_locked(value)
    kind = type(value)
    is_closable = _is_builtin(getattr(kind, "close", None)) and (
        hasattr(kind, "__exit__") or hasattr(kind, "valid")  # the latter in h5py
    )
    is_socket = hasattr(kind, "getsockopt") and hasattr(kind, "fileno")
    if is_socket:
        return bool(value.fileno() >= 0)  # type: ignore[attr-defined]
    if not is_closable:
        return False
    return not getattr(value, "closed", False) and bool(getattr(value, "valid", True))


def _is_locked(lock: object) -> bool:
    # Before Python 3.14, a recursive lock reveals that only in its repr.
    return repr(lock).startswith("<locked")


def _is_builtin(attribute: object) -> bool:
    """Return whether an attribute of a class exists and is written in C."""
    return attribute is not None and not isinstance(
        attribute, property | types.FunctionType | types.MethodType
    )
