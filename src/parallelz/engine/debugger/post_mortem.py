"""Keeps the exceptions of failed tasks for a while, so that users can inspect their frames.

Frames keep their local variables alive: arrays, but also open files and database connections,
whose locks would block other tasks. So an exception is kept only if its frames hold little data
and no open resources.
"""

from __future__ import annotations

import math
import time
from collections import OrderedDict
from collections.abc import Mapping
from types import FrameType
from typing import NamedTuple

from parallelz.engine.debugger.frame_sizes import held_by
from parallelz.engine.runtime.user_frames import users_part
from parallelz.ids import TaskId
from parallelz.lru import LRU
from parallelz.options.values import size_text
from parallelz.protocol.safe_strings import text_of

COUNT_MAX = 10
KEPT_S = 3600.0
REASONS_COUNT_MAX = 1000
CHAIN_LENGTH_MAX = 10


class Kept(NamedTuple):
    """An error with its frames."""

    error: BaseException
    nbytes: int
    until_s: float


class KeptErrors:
    """The errors of the last tasks that have failed.

    Parameters
    ----------
    nbytes_max
        How much data all frames together may hold. 0: keep none.
    names
        The engine's namespace, whose values live on anyway.
    """

    def __init__(self, nbytes_max: int, names: Mapping[str, object]) -> None:
        self._nbytes_max = nbytes_max
        self._names = names
        self._kept: OrderedDict[TaskId, Kept] = OrderedDict()
        self._reasons: LRU[TaskId, str] = LRU(REASONS_COUNT_MAX)  # why others are not kept
        self._callers: list[FrameType] = []  # frames of the engine that still run

    def add(self, task_id: TaskId, error: BaseException) -> None:
        """Keep an error, or remember why not."""
        if not self._nbytes_max:
            return
        error.__traceback__ = users_part(error.__traceback__)
        if error.__traceback__ is None:
            self._refuse(task_id, "it failed before its function began")
            return
        try:
            held = held_by(_chain_of(error), self._names.values())
        except Exception as trouble:  # noqa: BLE001 - a property of the user's own classes
            self._refuse(task_id, f"its variables cannot be measured ({text_of(trouble)})")
            return
        if held.opened:
            self._refuse(
                task_id,
                f"it had something open ({held.opened}), which the engine has closed so that"
                " others can use it",
            )
        elif held.nbytes > self._nbytes_max:
            self._refuse(
                task_id,
                f"its variables need {size_text(held.nbytes)}, and the engine keeps"
                f" {size_text(self._nbytes_max)} (option debug_memory)",
            )
        else:
            self._kept[task_id] = Kept(error, held.nbytes, time.monotonic() + KEPT_S)
            self._callers.append(error.__traceback__.tb_frame)
            nbytes = sum(kept.nbytes for kept in self._kept.values())
            while len(self._kept) > COUNT_MAX or nbytes > self._nbytes_max:
                nbytes -= self._drop("later tasks have failed there")

    def find(self, task_id: str) -> BaseException | str:
        """Return the error of a task, or why there is none. "": the last one."""
        if not task_id:
            if self._kept:
                return next(reversed(self._kept.values())).error
            return next(reversed(self._reasons.values()), "no task has failed there")
        kept = self._kept.get(TaskId(task_id))
        if kept is not None:
            return kept.error
        default = (
            "the engine knows no such failure" if self._nbytes_max else "debug_memory is 0"
        )
        return self._reasons.get(TaskId(task_id), default)

    def tick(self, now_s: float) -> float:
        """Drop old errors; return when to call this again."""
        if self._callers:
            self._clear_callers()
        while self._kept:
            until_s = next(iter(self._kept.values())).until_s
            if now_s < until_s:
                return until_s
            self._drop(f"it failed more than {KEPT_S / 3600:g} h ago")
        return math.inf

    def clear(self) -> None:
        """Drop all errors."""
        while self._kept:
            self._drop("the engine's names were cleared")

    def _clear_callers(self) -> None:
        """Free what the engine's own frames hold, such as the pickled arguments of the task.

        The frames of a function keep those of its callers alive.
        """
        for first in self._callers:
            frame = first.f_back
            while frame is not None:
                try:
                    frame.clear()
                except RuntimeError:  # it still runs, and so do its callers
                    break
                frame = frame.f_back
        self._callers.clear()

    def _drop(self, reason: str) -> int:
        """Drop the oldest error; return how much memory it took."""
        task_id, kept = self._kept.popitem(last=False)
        self._refuse(task_id, reason)
        return kept.nbytes

    def _refuse(self, task_id: TaskId, reason: str) -> None:
        self._reasons.put(task_id, reason)


def _chain_of(error: BaseException) -> list[BaseException]:
    """Return an error with those that caused it."""
    chain: list[BaseException] = []
    following: BaseException | None = error
    while following is not None and len(chain) < CHAIN_LENGTH_MAX:
        chain.append(following)
        following = following.__cause__ or following.__context__
    return chain
