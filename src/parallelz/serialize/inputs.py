"""Results of other tasks as arguments, inserted where the task runs.

If an argument is a result that is not ready, the client pickles a `TaskInput` in its place,
which names inputs of the task by number. The values come with the task. Each is pickled
separately, and only the engine unpickles it. When the engine unpickles the arguments inside
`providing`, each `TaskInput` becomes its value, wherever it occurs in the arguments.

Only one thread may do this at a time: the main thread of an engine. Where no task can have
inputs, as in a key of the cache, `with_values` waits for such results instead.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Literal, cast

from parallelz.errors import SerializationError
from parallelz.protocol.buffers import Buffer, own_views_of
from parallelz.serialize import payload

How = Literal["single", "list", "chunks"]
PickledInput = tuple[bytes, Sequence[Buffer]]

_MISSING = object()


@dataclass(frozen=True, slots=True)
class TaskInput:
    """A placeholder for results of other tasks; it unpickles to their values.

    This stands for `count` of them from index `first` on, combined as `how` says.
    """

    first: int  # index of the first one in `TaskOptions.inputs`
    count: int
    how: How  # one value, a list of values, or several lists joined

    def __reduce__(self) -> tuple[object, ...]:
        return take, (self.first, self.count, self.how)


class InputFailed(BaseException):
    """Carries the error of a failed task, whose result is an argument, out of the pickler.

    Pickling code reports any `Exception` as a failure to pickle. This is a `BaseException`, so
    it passes that code, and the user gets the task's own error.
    """

    def __init__(self, error: Exception) -> None:
        self.error = error


class _PickledCall(threading.local):
    """Holds, for each thread, the call whose arguments that thread is pickling.

    Pickle passes no context to an `AsyncResult` among the arguments, so the result looks here
    to register as an input of the call. Until the first result is met, this usually holds only
    the client's ledger or `NO_INPUTS`, because most calls have no such arguments.
    """

    current: Any = None


pickled_call = _PickledCall()
NO_INPUTS = object()


def run_as_call[T](call: object, dump: Callable[..., T], *args: object) -> tuple[T, object]:
    """Return ``dump(*args)``, and what the results that it has met have made of `call`."""
    before, pickled_call.current = pickled_call.current, call
    try:
        return dump(*args), pickled_call.current
    except InputFailed as failed:
        raise failed.error from None
    finally:
        pickled_call.current = before


def with_values[T](dump: Callable[..., T], *args: object) -> T:
    """Return ``dump(*args)``, in which pickling waits for each `AsyncResult` to use its value.

    If such a result has failed, its error is raised.
    """
    return run_as_call(NO_INPUTS, dump, *args)[0]


class _Inputs:
    """The results of other tasks that a task has among its arguments, unpickled on demand.

    Each is unpickled only once, so a result that occurs twice stays one object.
    """

    def __init__(self, pickled: Sequence[PickledInput]) -> None:
        self._pickled = pickled
        self._values = [_MISSING] * len(pickled)

    def value(self, number: int) -> object:
        if not 0 <= number < len(self._values):
            raise SerializationError(
                f"the task needs input {number + 1}, but only {len(self._values)} inputs"
                " arrived with it"
            )
        if self._values[number] is _MISSING:
            self._values[number] = self._load(number)
        return self._values[number]

    def _load(self, number: int) -> object:
        try:
            data, frames = self._pickled[number]
            # Other tasks here may have the same input, in the same shared memory.
            own = own_views_of(frames, are_ours=True)
            return payload.load(data, own, are_ours=True)
        except Exception as error:
            raise SerializationError(
                f"input {number + 1} of {len(self._pickled)}, the result of another task,"
                f" cannot be unpickled here: {type(error).__name__}: {error}"
            ) from error


_current = _Inputs(())


@contextlib.contextmanager
def providing(pickled: Sequence[PickledInput]) -> Iterator[None]:
    """Provide other tasks' pickled results while a block unpickles a task's arguments."""
    global _current  # pickle cannot pass an argument to `take`
    before, _current = _current, _Inputs(pickled)
    try:
        yield
    finally:
        _current = before


def take(first: int, count: int, how: How) -> object:
    """Return the results of other tasks that a `TaskInput` placeholder stands for.

    Raises
    ------
    SerializationError
        If there is no such input, or it cannot be unpickled. The message names the input.
    """
    if how == "single":
        return _current.value(first)
    values = [_current.value(number) for number in range(first, first + count)]
    if how == "list":
        return values
    return [item for chunk in values for item in cast("list[object]", chunk)]
