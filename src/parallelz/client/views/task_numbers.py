"""Remembers which tasks a view has submitted."""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from itertools import chain

from parallelz.client.wire.pending.submission import Submission


class TaskNumbers:
    """The numbers of a view's tasks, in order of submission. Any thread may use this."""

    def __init__(self) -> None:
        # The first number and the end of each range of this view's tasks. There may be millions
        # if several views take turns, so they must not be objects.
        self._runs = array("q")

    def note(self, submission: Submission) -> Submission:
        """Add tasks to the history of the view, and return them."""
        first, runs = submission.first_number, self._runs
        end = first + submission.count
        # Nothing is called between the condition and its consequence, so no other thread can
        # come between them. A lock would take longer.
        if runs and runs[-1] == first:
            runs[-1] = end
        else:
            runs.extend((first, end))
        return submission

    def __iter__(self) -> Iterator[int]:
        """Yield the numbers of all tasks of this view."""
        runs = self._runs[:]  # because other threads may submit
        return chain.from_iterable(map(range, runs[::2], runs[1::2]))

    def last(self) -> int:
        """Return the number of the latest task; raise IndexError if there is none."""
        if not self._runs:
            raise IndexError("this view has submitted nothing yet")
        return self._runs[-1] - 1
