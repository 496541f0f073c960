"""Lets a fork use numba's parallel functions, with its share of the cores."""

from __future__ import annotations

import os
import sys
from typing import Any

_VARIABLE = "NUMBA_NUM_THREADS"


def adopt() -> None:
    """Make this fork the owner of numba's threads, and use as many as its environment says."""
    pool: Any = sys.modules.get("numba.np.ufunc.parallel")
    share = os.environ.get(_VARIABLE, "")
    if not getattr(pool, "_is_initialized", False):
        if share.isdecimal() and hasattr(pool, "_load_threading_functions"):
            _limit_after_launch(pool, int(share))
        return
    # numba kills a process whose parent owns its OpenMP layer, because it would wait for the
    # parent's threads. But the program has ended those before it forked.
    if launch := getattr(sys.modules.get("numba.np.ufunc.omppool"), "launch_threads", None):
        import ctypes  # slow

        ctypes.CFUNCTYPE(None, ctypes.c_int)(launch)(0)  # with 0 threads, it only notes the pid
    if share.isdecimal():
        pool.set_num_threads(min(max(int(share), 1), pool.get_num_threads()))
        # It refuses to compile if `os.environ` has another count than at its start.
        os.environ[_VARIABLE] = str(pool.config.NUMBA_NUM_THREADS)
        os.putenv(_VARIABLE, share)


def _limit_after_launch(pool: Any, count: int) -> None:  # noqa: ANN401 - a module of numba
    """Make numba use `count` threads, although it has counted the cores at its import.

    It still launches all of them, because a task may ask for more with `set_num_threads`.
    """
    load = pool._load_threading_functions

    def load_and_limit(library: object) -> None:
        load(library)
        if (wanted := os.environ.get(_VARIABLE, "")).isdecimal():  # a task may have changed it
            pool.config.NUMBA_NUM_THREADS = int(wanted)
        pool._set_num_threads(min(max(pool.config.NUMBA_NUM_THREADS, 1), pool.NUM_THREADS))

    pool._load_threading_functions = load_and_limit
    pool.config.NUMBA_NUM_THREADS = count  # or it would refuse to compile after the launch
