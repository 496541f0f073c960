"""The errors of executors after a crash, which programs catch as `BrokenProcessPool`.

Import this module only then, because that class imports much of `multiprocessing`.
"""

from __future__ import annotations

from concurrent.futures import BrokenExecutor
from concurrent.futures.process import BrokenProcessPool

from parallelz import errors


class EngineError(errors.EngineError, BrokenProcessPool):
    """An engine died during a call of an executor, which keeps working."""


class TaskLost(errors.TaskLost, BrokenProcessPool):
    """It is no longer known what happened to a call of an executor."""


SUBCLASSES: dict[type[Exception], type[BrokenProcessPool]] = {
    errors.EngineError: EngineError,
    errors.TaskLost: TaskLost,
    BrokenExecutor: BrokenProcessPool,
}
