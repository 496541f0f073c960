"""The tasks of `ViewExecutor.map`, which need no futures, and output that nobody has read."""

from __future__ import annotations

import contextlib
import threading
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import BrokenExecutor, CancelledError
from functools import partial
from itertools import islice
from typing import Any, cast

from parallelz.client.results.outcomes import Failed
from parallelz.client.results.output.echo import LINES_MAX, OutputEcho
from parallelz.client.results.task_group import (
    cancel_soon,
    pending_ids,
    places_of,
    time_left,
    was_aborted,
)
from parallelz.client.tasks import abort
from parallelz.client.views.imap import Feed, Group, Show
from parallelz.client.wire.connection import Connection
from parallelz.client.wire.pending.submission import Submission
from parallelz.errors import ClientClosed, ClusterError
from parallelz.ids import EngineId, TaskId
from parallelz.protocol.outputs import Outputs
from parallelz.protocol.slices import SLICE_COUNT_MAX
from parallelz.serialize.writable_arrays import with_writable_arrays

GROUPS_COUNT_MIN = 64
"""A group keeps its pickled results until the last is taken, so it is a small part of a map."""


class UnreadOutput:
    """Keeps the output of finished tasks until their results are read.

    It keeps as many outputs as `OutputEcho` would write, and counts the others.
    """

    def __init__(self) -> None:
        self._kept: dict[TaskId, tuple[EngineId, Outputs]] = {}
        self._left_out: TaskId | None = None  # the latest one that was only counted
        self._left_out_count = 0

    def add(self, submission: Submission, index: int = 0) -> None:
        """Keep the output of a task, if it has printed anything."""
        outputs = _printed(submission, index)
        answer = submission.answers[index]
        if outputs is None or answer is None:
            return
        if len(self._kept) < LINES_MAX:
            self._kept[submission.task_id(index)] = (answer.engine_id, outputs)
        else:
            self._left_out = submission.task_id(index)
            self._left_out_count += 1

    def drop(self, submission: Submission, index: int = 0) -> None:
        """Forget the output of a task, because its reader shows it."""
        if self._kept.pop(submission.task_id(index), None) is None and _printed(
            submission, index
        ):
            self._left_out_count -= 1

    def show(self) -> None:
        """Write everything to `sys.stdout` and `sys.stderr`, and forget it."""
        kept, self._kept = self._kept, {}
        count, self._left_out_count = self._left_out_count, 0
        echo = OutputEcho(has_headings=True)
        for task_id, (engine_id, outputs) in kept.items():
            echo.add_outputs(task_id, engine_id, outputs)
        if self._left_out is not None and count > 0:
            echo.leave_out(self._left_out, count)
        echo.finish()


def _printed(submission: Submission, index: int) -> Outputs | None:
    answer = submission.answers[index]
    outputs = None if answer is None else answer.outputs
    return outputs if outputs is not None and (outputs.stdout or outputs.stderr) else None


def group_size_for(item_count: int) -> int:
    """Return how many tasks of a map to submit together."""
    return min(max(item_count // GROUPS_COUNT_MIN, 1), SLICE_COUNT_MAX)


class ExecutorMaps:
    """Reads the results of an executor's maps, and knows which of their tasks are unfinished.

    Parameters
    ----------
    unread
        Gets the output of finished tasks whose results nobody has taken yet.
    lock
        Guards `unread`.
    """

    def __init__(
        self, connection: Connection, unread: UnreadOutput, lock: threading.Lock
    ) -> None:
        self._connection = connection
        self._unread = unread
        self._lock = lock
        self._unfinished: dict[int, Group] = {}  # by the number of the first task
        self._shown_counts: dict[int, int] = {}  # of their tasks whose output was shown

    def _add(self, group: Group | Failed) -> Group:
        """Track new tasks until they have ended, even if nobody reads their results."""
        if isinstance(group, Failed):
            raise group.error
        submission = group.submission
        submission.mark_failures_seen()  # an executor does not log them
        self._unfinished[submission.first_number] = group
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
                shown_count = self._shown_counts.pop(first, 0)
                for index, _ in group.submission.notable_answers():
                    if index >= shown_count:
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
                abort(self._connection, task_ids)

    def cancel_soon(self) -> None:
        """Cancel all tasks, including those that run, without waiting until they end."""
        cancel_soon(self._connection, self._places_of(None))

    def _places_of(self, groups: Iterable[Group] | None) -> Iterator[tuple[Submission, int]]:
        for group in self._unfinished.copy().values() if groups is None else groups:
            yield from places_of(group.submission)

    def results(
        self, feed: Feed, count: int, buffersize: int | None, until_s: float | None
    ) -> Iterator[Any]:
        """Submit `buffersize` groups of `count` tasks; the iterator submits the others."""
        groups = map(self._add, iter(partial(feed.submit_next, count), None))
        pending = deque(islice(groups, buffersize))
        echo = OutputEcho(has_headings=True)
        show = partial(self._show, echo)

        def results() -> Iterator[Any]:
            index = 0
            try:
                while pending:
                    self._wait_for(pending[0].submission, index, until_s)
                    values, taken_count = _take(pending[0], index, show)
                    index += taken_count
                    if index == pending[0].submission.count:
                        index = 0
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
        left_s = time_left(until_s)
        try:
            has_ended = self._connection.wait(partial(submission.has_ended, index), left_s)
        except (ClientClosed, ClusterError) as error:
            raise BrokenExecutor(str(error)) from error
        if not has_ended:
            raise TimeoutError("the task has not ended in time; it continues")

    def _show(self, echo: OutputEcho, submission: Submission, index: int) -> None:
        with self._lock:
            if submission.first_number in self._unfinished:
                self._shown_counts[submission.first_number] = index + 1
            else:
                self._unread.drop(submission, index)
        echo.add(submission, index)


def _take(group: Group, index: int, show: Show) -> tuple[list[Any], int]:
    """Return the values of the next tasks that have ended, and how many tasks these are."""
    if group.lengths[index] == 1 and (values := group.sliced.starting_at(index)) is not None:
        values[:] = map(with_writable_arrays, values)
        return values, len(values)
    items = group.items(index, show)
    if isinstance(items, Failed):
        raise CancelledError if was_aborted((group.submission, index)) else items.error
    return cast("list[Any]", with_writable_arrays(items)), 1


def _has_ended(group: Group) -> bool:
    return not group.submission.pending_count
