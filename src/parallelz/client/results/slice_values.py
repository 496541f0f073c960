"""Unpickles the results of a map slice by slice, with no object per task but its value."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from parallelz.client.results.outcomes import Failed, values_of
from parallelz.client.wire.pending.submission import SliceAnswer, Submission
from parallelz.protocol.slices import Pickles, sizes_of
from parallelz.serialize.writable_arrays import with_writable_arrays
from parallelz.system.calls import find_malloc_trim
from parallelz.system.memory.gc_pause import collection_paused

TRIM_BYTES = 64 * 1024 * 1024


class SliceValues:
    """Unpickles and keeps the results of a map that have arrived in slices.

    A slice is a range of consecutive tasks that have succeeded, and whose results came in one
    message.

    Parameters
    ----------
    submission
        None: the tasks belong to several, and none counts as being in a slice.

    Attributes
    ----------
    is_only_reader
        Whether large results need not stay pickled, too, which would double their memory.
    has_writable_arrays
        Whether arrays become writable, and no result stays pickled.
    """

    def __init__(self, submission: Submission | None) -> None:
        self._submission = submission
        self._answers = None if submission is None else submission.several
        self._values: dict[int, list[object]] = {}  # by `SliceAnswer.first`
        self.is_only_reader = self.has_writable_arrays = False
        self._freed_bytes = 0

    @property
    def has_loaded(self) -> bool:
        """Whether any slice, a range of results from one message, has been unpickled."""
        return bool(self._values)

    def around(self, index: int) -> tuple[int, list[object]] | None:
        """Return the values of the range of tasks whose results arrived with that of `index`.

        The result is the index of the range's first task, and the list of values. Return None
        if the task must be read on its own, for example because it has failed or has not ended.
        """
        answer = None if self._answers is None else self._answers[index]
        if not isinstance(answer, SliceAnswer):
            return None
        values = self._values.get(answer.first)
        if values is None:
            values = self._values.setdefault(answer.first, values_of(answer))
            assert self._submission is not None
            items = answer.items
            if values and self.has_writable_arrays and isinstance(items, list | Pickles):
                with_writable_arrays(values)
                self._submission.drop_slice(answer)
                self.note_freed(
                    items.nbytes if type(items) is Pickles else sum(sizes_of(items))
                )
            elif values and self.is_only_reader and type(items) is list:
                self._submission.free(range(answer.first, answer.end), is_read=True)
        return (answer.first, values) if values else None

    def note_freed(self, nbytes: int) -> None:
        """Count `nbytes` of pickles as dropped, and trim the heap after every `TRIM_BYTES`.

        Trimming returns free memory to the operating system. Otherwise the C library would keep
        it for the thread that received the pickles, and the unpickled values could not reuse
        it.
        """
        self._freed_bytes += nbytes
        if self._freed_bytes >= TRIM_BYTES:
            self._freed_bytes = 0
            find_malloc_trim()(0)

    def starting_at(self, index: int) -> list[object] | None:
        """Return the values of the tasks that arrived together, if `index` is the first one."""
        found = self.around(index)
        return found[1] if found is not None and found[0] == index else None

    def as_they_come(self, wait_until: Callable[[Callable[[], bool]], object]) -> list[object]:
        """Wait for the tasks in order, and unpickle their results while later tasks still run.

        Return the values from the start of the map up to, at most, the first task that must be
        read on its own, such as a failed one. `all` adds the rest.
        """
        submission, index = self._submission, 0
        first: list[object] = []
        while submission is not None and submission.pending_count and index < submission.count:
            if submission.is_pending(index):
                wait_until(partial(submission.has_ended, index))
            values = self.starting_at(index)
            if values is not None and index == len(first):
                first += values  # now, while they are in the processor's cache
                if (
                    self.is_only_reader and not self.has_writable_arrays
                ):  # an error still needs them
                    del self._values[index]
            index += 1 if values is None else len(values)
        return first

    def all(
        self, count: int, value_of: Callable[[int], object], first: list[object] | None = None
    ) -> tuple[list[object], list[Failed]]:
        """Return the values of all `count` finished tasks in order, and a list of the failures.

        A failed task has a `Failed` object in both lists. Results that arrived in one message
        are unpickled together, and `value_of` is called with the index of each other task.
        `first` has the leading values that `as_they_come` has already unpickled; that list is
        extended in place.
        """
        values = first or []
        failures: list[Failed] = []
        with collection_paused():
            while (index := len(values)) < count:
                if (sliced := self.starting_at(index)) is not None:
                    values += sliced
                else:
                    values.append(value := value_of(index))
                    if type(value) is Failed:
                        failures.append(value)
        return values, failures


def pick(
    key: int | slice,
    count: int,
    value_at: Callable[[int], object],
    error_of: Callable[[list[Failed], int], Exception],
) -> object:
    """Implement ``result[key]`` for a result with `count` values and an index or a slice.

    `value_at` returns the value at an index, or `Failed`. A failed item raises its error. For a
    slice, `error_of` builds one exception from the failures and the number of chosen items.
    """
    numbers = range(count)[key]
    if not isinstance(numbers, range):
        if isinstance(value := value_at(numbers), Failed):
            raise value.error.with_traceback(None)
        return value
    chosen = [*map(value_at, numbers)]
    # The items of a chunk share one failure.
    if failures := dict.fromkeys(v for v in chosen if isinstance(v, Failed)):
        raise error_of([*failures], len(chosen))
    return chosen
