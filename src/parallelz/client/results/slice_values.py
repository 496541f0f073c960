"""Unpickles the results of a map slice by slice, with no object per task but its value."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from parallelz.client.results.outcomes import Failed, values_of
from parallelz.client.wire.pending.submission import SliceAnswer, Submission
from parallelz.system.memory.gc_pause import collection_paused


class SliceValues:
    """The values of those tasks of a submission that have succeeded in slices.

    Parameters
    ----------
    submission
        None: the tasks belong to several, and none counts as being in a slice.

    Attributes
    ----------
    is_only_reader
        Whether large results need not stay pickled, too, which would double their memory.
    """

    def __init__(self, submission: Submission | None) -> None:
        self._submission = submission
        self._answers = None if submission is None else submission.several
        self._values: dict[int, list[object]] = {}  # by `SliceAnswer.first`
        self.is_only_reader = False

    @property
    def has_loaded(self) -> bool:
        """Whether any slice has been unpickled."""
        return bool(self._values)

    def around(self, index: int) -> tuple[int, list[object]] | None:
        """Return the first index and the values of the slice with this task, if any."""
        answer = None if self._answers is None else self._answers[index]
        if not isinstance(answer, SliceAnswer):
            return None
        values = self._values.get(answer.first)
        if values is None:
            values = self._values.setdefault(answer.first, values_of(answer))
            if values and self.is_only_reader and type(answer.items) is list:
                assert self._submission is not None
                self._submission.free(range(answer.first, answer.end), is_read=True)
        return (answer.first, values) if values else None

    def starting_at(self, index: int) -> list[object] | None:
        """Return the values of the slice that begins with this task, if there is one."""
        found = self.around(index)
        return found[1] if found is not None and found[0] == index else None

    def as_they_come(self, wait_until: Callable[[Callable[[], bool]], object]) -> list[object]:
        """Wait for the tasks in order, and unpickle each slice while later ones run.

        Return the values up to the first task that is in no slice, or fewer.
        """
        submission, index = self._submission, 0
        first: list[object] = []
        while submission is not None and submission.pending_count and index < submission.count:
            if submission.is_pending(index):
                wait_until(partial(submission.has_ended, index))
            values = self.starting_at(index)
            if values is not None and index == len(first):
                first += values  # now, while they are in the processor's cache
                if self.is_only_reader:
                    del self._values[index]
            index += 1 if values is None else len(values)
        return first

    def all(
        self, count: int, value_of: Callable[[int], object], first: list[object] | None = None
    ) -> tuple[list[object], list[Failed]]:
        """Return the values of all tasks, which have ended, and the failures among them.

        Parameters
        ----------
        value_of
            Returns the value of a task that is in no slice, or `Failed`.
        first
            What `as_they_come` has returned. It becomes the whole list.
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
    """Return some of `count` values by index or slice; raise the error of any that failed."""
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
