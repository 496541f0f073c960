"""`Stream`: an actor whose object is an iterator, with a few calls ahead of its reader."""

from __future__ import annotations

import weakref
from collections import deque
from typing import NoReturn, Self

from parallelz.client.actors import lifetime
from parallelz.client.actors.calls import Caller, CallResult
from parallelz.client.results.async_result import ResultValue
from parallelz.errors import is_parallelz_error
from parallelz.protocol.actor_calls import NEXT

__tracebackhide__ = is_parallelz_error

AHEAD_COUNT = 4


class Stream:
    """The values of a generator that runs on an engine; `View.stream` returns this iterator.

    The generator pauses when it is four values ahead of the reader. After an error, the reader
    gets all earlier values, then that error, and then nothing more.
    """

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._ahead: deque[CallResult] = deque()
        self._is_over = False  # the reader has closed it, or has seen its end
        weakref.finalize(self, _drop, caller, self._ahead).atexit = False
        self._ahead += (caller.call(NEXT, (), {}) for _ in range(AHEAD_COUNT))

    def __repr__(self) -> str:
        state = "closed" if self._caller.closing is not None else f"on engine {self.engine_id}"
        return f"<Stream({self._caller.address.name}): {state}>"

    @property
    def engine_id(self) -> int:
        """The id of the engine that runs the generator."""
        return self._caller.address.engine_id

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> ResultValue:
        if self._is_over:
            raise StopIteration
        if not self._ahead:  # its client has closed it, so values are missing
            self._caller.check_open()
        self._ahead[0].wait()  # first, so that Ctrl-C loses no value
        if self._caller.closing is None:
            self._ahead.append(self._caller.call(NEXT, (), {}))
        self._caller.warn_of_twins()
        try:
            values = self._ahead.popleft().get_or_cancel()
        except BaseException:
            self._is_over = True
            _drop(self._caller, self._ahead)
            raise
        if not values:
            self.close()
            raise StopIteration
        return values[0]

    def close(self) -> None:
        """Stop reading early: close the generator on its engine, and drop unread values.

        This waits for the value that is being computed. The generator's ``finally`` blocks then
        run, and further iteration yields nothing. Leaving a ``with`` block does the same.
        """
        self._is_over = True
        _discard(self._ahead)
        lifetime.close(self._caller)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def __reduce__(self) -> NoReturn:
        raise TypeError("a stream has only one reader; pass its values to tasks instead")


def _discard(ahead: deque[CallResult]) -> None:
    """Drop the calls that a stream has made ahead of its reader, and ignore their errors.

    A local generator would never have run that far, so it would not have raised them.
    """
    while ahead:
        ahead.pop()._submissions()[0].mark_failures_seen()


def _drop(caller: Caller, ahead: deque[CallResult]) -> None:
    _discard(ahead)
    lifetime.drop(caller)
