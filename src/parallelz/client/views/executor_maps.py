"""The tasks of `ViewExecutor.map`, which need no future because nobody could see it."""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import BrokenExecutor, CancelledError
from functools import partial
from itertools import islice
from typing import Any

from parallelz.client.results.outcomes import Failed, outcome_of
from parallelz.client.results.output.echo import OutputEcho
from parallelz.client.results.slice_values import SliceValues
from parallelz.client.results.task_group import cancel_soon, pending_ids, places_of
from parallelz.client.views.unread_output import UnreadOutput
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.pending.submission import Submission
from parallelz.errors import ClientClosed, ClusterError
from parallelz.ids import TaskId
from parallelz.protocol.slices import SLICE_COUNT_MAX
from parallelz.serialize.writable_arrays import with_writable_arrays

GROUPS_COUNT_MIN = 64
"""A group keeps its pickled results until the last is taken, so it is a small part of a map."""


def group_size_for(item_count: int) -> int:
    """Return how many tasks of a map to submit together."""
    return min(max(item_count // GROUPS_COUNT_MIN, 1), SLICE_COUNT_MAX)


class Group:
    """Tasks that were submitted together.

    Attributes
    ----------
    is_chunk
        Whether it is one task that returns the values of several items.
    shown_count
        The reader has shown the output of the tasks before this index.
    """

    __slots__ = ("is_chunk", "shown_count", "submission")

    def __init__(self, submission: Submission, *, is_chunk: bool) -> None:
        self.submission = submission
        self.is_chunk = is_chunk
        self.shown_count = 0


class ExecutorMaps:
    """Reads the results of an executor's maps, and knows which of their tasks are unfinished.

    Parameters
    ----------
    abort
        Aborts tasks that have not started.
    unread
        Gets the output of finished tasks whose results nobody has taken yet.
    lock
        Guards `unread`.
    """

    def __init__(
        self,
        connection: Connection,
        abort: Callable[[list[TaskId]], None],
        unread: UnreadOutput,
        lock: threading.Lock,
    ) -> None:
        self._connection = connection
        self._abort = abort
        self._unread = unread
        self._lock = lock
        self._unfinished: dict[int, Group] = {}  # by the number of the first task

    def add(self, submission: Submission, *, is_chunk: bool) -> Group:
        """Track new tasks until they have ended, even if nobody reads their results."""
        submission.mark_failures_seen()  # an executor does not log them
        group = self._unfinished[submission.first_number] = Group(submission, is_chunk=is_chunk)
        submission.watch(partial(self._answered, submission.first_number))
        self._answered(submission.first_number, 0)
        return group

    def _answered(self, first: int, _: int) -> None:
        """Forget a group after its last answer. This thread must not wait for the lock."""
        group = self._unfinished.get(first)
        if group is None or group.submission.pending_count:
            return
        if any(answer.outputs for _, answer in group.submission.notable_answers()):
            self._connection.callbacks.call(partial(self._keep_output, first))
        else:
            self._unfinished.pop(first, None)

    def _keep_output(self, first: int) -> None:
        with self._lock:
            if (group := self._unfinished.pop(first, None)) is not None:
                for index, _ in group.submission.notable_answers():
                    if index >= group.shown_count:
                        self._unread.add(group.submission, index)

    def wait(self) -> None:
        """Wait until all tasks have ended, or the connection has."""
        for first, group in self._unfinished.copy().items():
            with contextlib.suppress(ClientClosed, ClusterError):
                self._connection.wait(partial(_has_ended, group))
            self._keep_output(first)

    def abort(self, groups: Iterable[Group] | None = None) -> None:
        """Abort the tasks that have not started. None: those of all maps."""
        task_ids = pending_ids(self._places_of(groups))
        if task_ids and not self._connection.is_closed:
            with contextlib.suppress(ClientClosed, ClusterError):  # then they never start
                self._abort(task_ids)

    def cancel_soon(self) -> None:
        """Cancel all tasks, including those that run, without waiting until they end."""
        cancel_soon(self._connection, self._places_of(None))

    def _places_of(self, groups: Iterable[Group] | None) -> Iterator[tuple[Submission, int]]:
        for group in self._unfinished.copy().values() if groups is None else groups:
            yield from places_of(group.submission)

    def results(
        self, groups: Iterator[Group], buffersize: int | None, until_s: float | None
    ) -> Iterator[Any]:
        """Submit `buffersize` groups, and return an iterator that submits the others."""
        pending = deque(islice(groups, buffersize))
        echo = OutputEcho(has_headings=True)

        def results() -> Iterator[Any]:
            index, sliced = 0, None
            try:
                while pending:
                    sliced = sliced or SliceValues(pending[0].submission)
                    self._wait_for(pending[0].submission, index, until_s)
                    values, count = self._take(pending[0], index, sliced, echo)
                    index += count
                    if index == pending[0].submission.count:
                        index, sliced = 0, None
                        pending.popleft()
                        pending.extend(islice(groups, 1))
                    values.reverse()
                    while values:  # so that each is freed when the caller drops it
                        yield values.pop()
            finally:
                echo.finish()
                self.abort(pending)

        return results()

    def _wait_for(self, submission: Submission, index: int, until_s: float | None) -> None:
        if submission.has_ended(index):
            return
        left_s = None if until_s is None else max(until_s - time.monotonic(), 0.0)
        try:
            has_ended = self._connection.wait(partial(submission.has_ended, index), left_s)
        except (ClientClosed, ClusterError) as error:
            raise BrokenExecutor(str(error)) from error
        if not has_ended:
            raise TimeoutError("the task has not ended in time; it continues")

    def _take(
        self, group: Group, index: int, sliced: SliceValues, echo: OutputEcho
    ) -> tuple[list[Any], int]:
        """Return the values of the next tasks that have ended, and how many tasks these are."""
        if (values := sliced.starting_at(index)) is not None:
            values[:] = map(with_writable_arrays, values)
            return values, len(values)
        submission = group.submission
        answer = submission.answers[index]
        assert answer is not None
        if answer.outputs is not None:
            with self._lock:
                group.shown_count = index + 1
                if submission.first_number not in self._unfinished:
                    self._unread.drop(submission, index)
            echo.add(submission, index)
        if answer.status == "aborted":
            raise CancelledError
        value: Any = with_writable_arrays(
            outcome_of(self._connection.ledger, submission, index)
        )
        if isinstance(value, Failed):
            raise value.error
        return value if group.is_chunk else [value], 1


def _has_ended(group: Group) -> bool:
    return not group.submission.pending_count
