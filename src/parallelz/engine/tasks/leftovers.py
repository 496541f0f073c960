"""Keeps the memory that tasks leave in an engine from crowding out later tasks.

The module `worker.garbage` frees reference cycles. The memory that remains after that is in
frames that are kept for the debugger, in variables, or in a leak.
"""

from __future__ import annotations

import math
import os
import time

from parallelz.engine.crash_log.log import CrashLog
from parallelz.engine.debugger.breakpoints import debugging
from parallelz.serialize.functions.initializers import after_step, before_step
from parallelz.serialize.namespace.injected import current_injected_globals
from parallelz.system.processes.process_memory import own_pages, private_bytes, resident_bytes
from parallelz.worker.garbage import (
    GROWTH_BYTES,
    LOOK_PERIOD_S,
    Garbage,
    free_garbage,
    is_short,
)

NOISE_BYTES = 1024**2
STEP_SHARE = 0.01  # of the limit


class Leftovers:
    """Cleans up the memory that tasks leave in an engine, so that later tasks have room.

    It collects garbage, drops the frames of failed tasks if memory is short, and tells when a
    leak calls for replacing the engine. It records the engine's size in `log`, for the
    supervisor.

    Parameters
    ----------
    limit
        The memory above which the supervisor kills this engine; None: there is none.

    Attributes
    ----------
    turn_s
        For how long the items of a map may run without a `look`.
    """

    def __init__(self, log: CrashLog, limit: int | None) -> None:
        self.turn_s = math.inf
        self._log = log
        self._limit = limit or math.inf
        self._look_s = 0.0
        self._first_bytes = self._held_bytes = private_bytes()
        self._garbage = Garbage(self._first_bytes, self._limit)
        self._leak = Leak(self._limit, self._first_bytes)
        self._variables = Variables() if limit else None
        self._publish()

    def look(self) -> bool:
        """Clean up between two tasks; return whether to replace the engine for a leak."""
        now_s, kept = time.monotonic(), debugging.kept
        if now_s < self._look_s:
            return False
        self._look_s = now_s + LOOK_PERIOD_S
        if kept.nbytes:
            kept.tick(now_s)  # the engine's own frames may still refer to dropped errors
        size = private_bytes()
        self.turn_s = LOOK_PERIOD_S if size > self._held_bytes + NOISE_BYTES else math.inf
        size = self._garbage.collect_if_grown(size, now_s)
        if kept.charge(size - self._held_bytes) > GROWTH_BYTES:
            size = self._garbage.collect()
        self._held_bytes = size
        self.make_room()
        is_leaking = self._variables is not None and self._is_leaking(self._variables)
        self._publish()
        return is_leaking

    def settle(self) -> None:
        """Lower the idle engine's recorded size if it has shrunk, as after sending a result.

        The supervisor subtracts that size from its measurements, to tell what the next task
        uses.
        """
        if (size := private_bytes()) < self._held_bytes:
            self._held_bytes = size
            self._publish()

    def make_room(self) -> None:
        """Drop the frames of failed tasks if memory is short; called from any thread."""
        nbytes = debugging.kept.nbytes
        if nbytes > NOISE_BYTES and (
            resident_bytes(os.getpid()) > self._limit or is_short(nbytes)
        ):
            debugging.kept.clear("memory was short")
            free_garbage()
            self._held_bytes = max(self._held_bytes - nbytes, self._first_bytes)
            self._publish()

    def _is_leaking(self, variables: Variables) -> bool:
        frames_bytes = debugging.kept.nbytes
        if not self._leak.has_grown(self._held_bytes - frames_bytes):
            return False
        if self._leak.is_critical(self._held_bytes - frames_bytes, _passing_bytes()):
            self._held_bytes = self._garbage.collect()
        size = self._held_bytes - frames_bytes
        is_critical = self._leak.is_critical(size, _passing_bytes())
        self._leak.note(size)
        return is_critical and not variables.would_be_lost()

    def _publish(self) -> None:
        left_bytes = self._held_bytes - self._first_bytes
        self._log.note_memory(self._held_bytes, left_bytes, debugging.kept.allowed_bytes)


def _passing_bytes() -> int:
    """Return how much more memory the last task needed at its peak, plus shared memory.

    Both come on top of the engine's private memory between tasks. The prediction of a leak adds
    them, because the engine must stay below its memory limit during a task, too.
    """
    pages = own_pages()
    return pages.peak - pages.total + pages.shared


class Leak:
    """Predicts from an engine's sizes between tasks whether a leak will exceed its limit.

    A *step* is a growth of more than 1 % of the limit.

    A model that is loaded once is no leak, so the smaller of the last two steps counts.
    """

    def __init__(self, limit: float, size: int) -> None:
        self._limit = limit
        self._size = size  # the largest so far
        self._step = 0

    def has_grown(self, size: int) -> bool:
        """Return whether `size` exceeds the recorded size by over 1 % of the memory limit."""
        return size > self._size + STEP_SHARE * self._limit

    def is_critical(self, size: int, passing_bytes: int) -> bool:
        """Return whether the engine would exceed its limit if it grew twice more as it has.

        `size` is its size between tasks, and `passing_bytes` is what a task needs on top of
        that while it runs.
        """
        step = min(self._step, size - self._size) if self.has_grown(size) else 0
        return step > 0 and size + passing_bytes + 2 * step > self._limit

    def note(self, size: int) -> None:
        """Record the engine's size, and by how much it has grown, if the growth is notable."""
        if self.has_grown(size):
            self._size, self._step = size, size - self._size


class Variables:
    """Tells whether replacing this engine would lose variables that users have set on it.

    Variables from startup code and initializers are safe, because a replacement gets them
    again.
    """

    def __init__(self) -> None:
        self._restored = self._before_step = self._present()
        before_step.append(self._begin_step)
        after_step.append(self._end_step)

    def would_be_lost(self) -> bool:
        """Return whether the engine has variables that its replacement would not get again."""
        return not self._present() <= self._restored

    def _present(self) -> set[tuple[str, int]]:
        names = current_injected_globals().set_by_users()
        return {(name, id(value)) for name, value in names.items()}

    def _begin_step(self) -> None:
        self._before_step = self._present()

    def _end_step(self) -> None:
        self._restored = self._restored | (self._present() - self._before_step)
