"""Ends idle thread pools of libraries before a fork, and finds a busy one; only for Linux.

Each fork ends OpenBLAS's pool. In the middle of a product, the fork or that thread then hangs.
OpenBLAS does not say whether it has work. But its threads spin briefly after each job, and then
sleep until the next one. So this watches them, if another thread of Python is busy at all.
"""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from traceback import walk_stack

from parallelz.system.machine.libraries import has_pools
from parallelz.system.processes.native_threads import (
    Activity,
    activity_of,
    code_of_threads,
    is_parked,
    native_threads,
    other_python_threads,
)
from parallelz.system.python.named_classes import imported

_OMP_PAUSE_SOFT = 1
_HIGHS = ("scipy.optimize._highspy._core._Highs", "highspy.Highs")


def end_idle_threads(libraries: Iterable[str]) -> None:
    """End the idle threads of GNU OpenMP and HiGHS, so that forking is safe.

    `libraries` are the paths of the shared libraries in this process.
    """
    import ctypes  # slow

    for path in libraries:  # each wheel brings its own copy
        if sys.platform == "linux" and os.path.basename(path).startswith("libgomp"):
            with contextlib.suppress(OSError, AttributeError):  # deleted, or older than GCC 9
                ctypes.CDLL(path, os.RTLD_NOLOAD).omp_pause_resource_all(_OMP_PAUSE_SOFT)
    callers = (frame.f_globals.get("__package__") for frame, _ in walk_stack(sys._getframe()))
    if "highspy" not in callers:  # in a callback, the solver still needs its threads
        for highs in imported(*_HIGHS):
            if reset := getattr(highs, "resetGlobalScheduler", None):
                reset(True)  # noqa: FBT003 - wait for their end; it takes no keywords


WATCH_S = 0.3  # the pool spins for about 0.1 s
BUSY_SHARE = 0.02  # of a core; heartbeats and the threads of a kernel take far less
_POLL_PERIOD_S = 0.002
_SPIN_COUNT = 5  # of polls in a row; the timer of another library wakes its thread for fewer

_acquitted: dict[Path, Activity] = {}  # threads that were busy while the pool had no work


def is_pool_in_use() -> bool:
    """Return whether a fork might hang, because another thread is using OpenBLAS's threads.

    This takes up to `WATCH_S` if a thread is busy, and the pool has run since the last fork.
    """
    others = other_python_threads()
    busy = [*filter(_is_busy, others)]
    if not (busy and has_pools() and (pool := native_threads())) or all(map(is_parked, others)):
        return False
    # A loop of maps must not wait for the same threads again and again.
    are_known, has_slept, awake_count = _acquitted.keys() >= {*busy}, False, 0
    give_up_s = time.monotonic() + WATCH_S
    unknown, has_woken = {*pool}, False
    while time.monotonic() < give_up_s and not (has_slept and are_known):
        if foreign := _of_other_libraries(unknown):  # such as those of Arrow
            pool, awake_count, has_woken = pool - foreign, 0, False
        is_awake = any(activity_of(each).is_running for each in pool)
        awake_count = awake_count + 1 if is_awake else 0
        has_slept = has_slept or not is_awake
        has_woken = has_woken or (has_slept and awake_count >= _SPIN_COUNT)
        if has_woken and not unknown:
            break
        time.sleep(_POLL_PERIOD_S)
    if has_woken:
        return True
    if has_slept:
        living = [each for each in others if each in busy or each in _acquitted]
        _acquitted.clear()
        _acquitted.update((each, activity_of(each)) for each in living)
    return not has_slept


def _of_other_libraries(unknown: set[Path]) -> set[Path]:
    """Take the threads that sleep out of `unknown`; return those that are not OpenBLAS's."""
    asleep = [each for each in unknown if not activity_of(each).is_running]
    stacks = dict(code_of_threads(asleep, 0)) if asleep else {}  # without those that ended
    read = {each: paths for each in asleep if (paths := stacks.get(each, "")) is not None}
    unknown -= read.keys()
    return {each for each, paths in read.items() if "openblas" not in paths}


def _is_busy(thread: Path) -> bool:
    now, then = activity_of(thread), _acquitted.get(thread, Activity())
    return now.is_running or now.cpu_s - then.cpu_s > BUSY_SHARE * (now.age_s - then.age_s)
