"""Calls the function of a map for each item of a chunk."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import CoroutineType

from parallelz.errors import ImpossibleDependency, RemoteError, UnmetDependency
from parallelz.protocol.error_info import ErrorInfo
from parallelz.serialize.exceptions import FailedItem
from parallelz.system.python import event_loop
from parallelz.worker.hints import add_hint
from parallelz.worker.user_frames import files_to_skip

MESSAGE_LENGTH_MAX = 300  # of an error in the history, if it is one of a chunk's results


class ChunkCaller:
    """Runs the chunks of one process, and notes which item has failed.

    A *chunk* is several items of a map that run as one task. If one of them raises an error,
    the results before it are kept, so that they are not lost and the error can name its item.

    Parameters
    ----------
    count_failures
        Called with the number of items of the running chunk that have returned an exception.
    note_error
        Called with each of these exceptions.

    Attributes
    ----------
    items
        The first arguments of the running chunk that are left.
    has_failures
        Whether the latest chunk has an exception among its results.
    """

    def __init__(
        self,
        count_failures: Callable[[int], object],
        note_error: Callable[[Exception], object] = lambda _: None,
    ) -> None:
        self._note_error = note_error
        self._count_failures = count_failures
        self.items: Iterator[object] = iter(())
        self._earlier_values: list[object] | None = None
        self._is_forked = self.has_failures = False

    def call(
        self,
        function: Callable[..., object],
        sequences: Sequence[Sequence[object]],
        *,
        return_exceptions: bool,
    ) -> list[object]:
        """Call the function for each item of a chunk, and return the results.

        `sequences` has one sequence for each parameter, as for the built-in `map`. If the calls
        return coroutines, these run concurrently.
        """
        self.items, self.has_failures = iter(sequences[0]), False
        try:
            columns = (self.items, *sequences[1:])
            count = len(sequences[0])
            collect = self._outcomes if return_exceptions else self._values
            values = collect(function, columns, count)
            # Checking each value would slow down the chunks of very short calls.
            first = next((each for each in values if type(each) is not FailedItem), None)
            if type(first) is not CoroutineType:
                return values
            with event_loop.running_together(values) as result_of:
                return collect(result_of, [range(len(values))], count)
        finally:
            self.items = iter(())

    def take_earlier_values(self) -> list[object] | None:
        """Return a chunk's results from before its failed item; None if no item has failed."""
        earlier, self._earlier_values = self._earlier_values, None
        return earlier

    def disown(self) -> None:
        """Skip the chunk's remaining items, in a process that the running item has forked.

        The child has inherited the loop over the chunk. If it returned into that loop, these
        items would run twice: in the child, and in the worker.
        """
        self._is_forked = True
        deque(self.items, maxlen=0)

    def _values(
        self, function: Callable[..., object], columns: Sequence[Iterable[object]], count: int
    ) -> list[object]:
        """Call the function for each of a chunk's `count` items, and return the results."""
        values: list[object] = []
        try:
            values.extend(map(function, *columns))
            if len(values) < count and not self._is_forked:
                raise RuntimeError("the function raised StopIteration")  # `map` swallowed it
        except BaseException:
            self._earlier_values = values
            event_loop.discard(values)
            raise
        return values

    def _outcomes(
        self, function: Callable[..., object], columns: Sequence[Iterable[object]], _count: int
    ) -> list[object]:
        """Call the function for each item of a chunk, and continue after errors.

        A `FailedItem` takes the place of each failed result.
        """
        results: list[object] = []
        failed_count = 0
        for items in zip(*columns, strict=False):
            try:
                results.append(function(*items))
            except Exception as error:
                if self._is_forked or is_unmet(error):  # then the whole chunk goes elsewhere
                    raise
                add_hint(error)
                results.append(FailedItem.of(error, files_to_skip()))
                failed_count, self.has_failures = failed_count + 1, True
                self._count_failures(failed_count)
                self._note_error(error)
        return results


def errors_among(values: Sequence[object]) -> list[ErrorInfo]:
    """Return the errors among a chunk's results in short, for those who watch the cluster."""
    errors: list[ErrorInfo] = []
    for item, value in enumerate(values):
        if type(value) is FailedItem:
            name, message, trace = value.error[:3]
            trace = "" if errors else trace
            errors.append(ErrorInfo(name, message[:MESSAGE_LENGTH_MAX], trace, item))
    return errors


def is_unmet(error: BaseException) -> bool:
    """Return whether the task refuses this engine but may run on another.

    An `UnmetDependency` that another task raised, and that reached this one through a client,
    is an ordinary error.
    """
    return isinstance(error, UnmetDependency) and not isinstance(
        error, ImpossibleDependency | RemoteError
    )
