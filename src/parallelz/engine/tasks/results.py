"""Results on their way to the controller, until it has acknowledged them.

The main thread sends them on `bulk`. While it is busy, the I/O thread sends them on `control`.
After the controller was replaced, the I/O thread immediately sends the new one all results that
the previous one did not acknowledge.

Plain results, which have no error, output or buffers, share one message if their tasks were
started one after another.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import cast

import msgspec

from parallelz import settings
from parallelz.engine.crash_log.log import CrashLog, Series
from parallelz.engine.tasks.flush_interval import RESCUE_S
from parallelz.engine.tasks.workqueue import QueuedTask, WorkQueue
from parallelz.ids import SessionId, number_of, session_of
from parallelz.protocol.buffers import Buffer, size_of
from parallelz.protocol.envelope import Item
from parallelz.protocol.messages import (
    BatchFinished,
    LinkName,
    Refused,
    StopEngine,
    TaskFinished,
)
from parallelz.protocol.roles import ToEngine
from parallelz.protocol.slices import MANY_BYTES_MIN, Pickles, for_message
from parallelz.transport.link import LinkEnd
from parallelz.transport.peer import PeerLink, PeerPoller
from parallelz.transport.sockets import Waker


class _Report(msgspec.Struct, gc=False):
    """A message with the results of tasks that were started one after another.

    `start` is how many tasks the engine had started before the first of them, and `buffers` has
    the large data of the results.
    """

    start: int  # see `QueuedTask.start`
    task_count: int
    message: TaskFinished | BatchFinished
    buffers: Sequence[Buffer] = ()


class LoggedResults:
    """The results of consecutive short tasks, which wait in the crash log until they are sent.

    Parameters
    ----------
    numbers
        Of the tasks, from the first of the series on.
    pack
        Copies many small results into shared memory, if there is any.
    """

    def __init__(
        self,
        log: CrashLog,
        series: Series,
        session_id: SessionId,
        numbers: Sequence[int],
        pack: Callable[[bytes], Buffer | None] = lambda data: None,
    ) -> None:
        self._log, self._series, self._pack = log, series, pack
        self._session_id, self._numbers = session_id, numbers
        self._next = series.first  # the first start that was not taken out

    def __bool__(self) -> bool:
        return self._last >= self._next

    @property
    def _last(self) -> int:
        return self._log.last_completed(self._next, self._series.first + len(self._numbers) - 1)

    def take(self) -> _Report:
        """Return one message with all results not taken yet; there must be at least one."""
        series, first, last = self._series, self._next, self._last
        self._next = last + 1
        numbers = self._numbers[first - series.first : self._next - series.first]
        started_s, completed_s, items = self._log.results(series, first, last)
        if isinstance(items, Pickles) and not series.is_large:
            is_many = len(items.data) >= MANY_BYTES_MIN
            if is_many and (frame := self._pack(items.data)) is not None:
                items = Pickles(items.bounds, frame, are_small=True)
        items, frames = for_message(items)
        batch = BatchFinished(
            self._session_id,
            numbers[0],
            series.run,
            started_s,
            completed_s,
            items,
            _unless_consecutive(numbers),
            series.head,
            len(frames),
        )
        return _Report(first - 1, len(numbers), batch, frames)


def _joined(reports: list[_Report]) -> Iterator[_Report]:
    """Merge the reports of consecutive successful tasks, which saves the controller time."""
    for kind, group in groupby(enumerate(reports), lambda pair: _kind_of(*pair)):
        alike = [report for _, report in group]
        if kind is None or len(alike) == 1:
            yield from alike
            continue
        ends = [cast("TaskFinished", report.message) for report in alike]
        numbers = [number_of(each.task_id) for each in ends]
        times_s = [each.started_s for each in ends], [each.completed_s for each in ends]
        items, listed = [each.data for each in ends], _unless_consecutive(numbers)
        batch = BatchFinished(kind[0], numbers[0], ends[0].run, *times_s, items, listed)
        yield _Report(alike[0].start, len(alike), batch)


def _kind_of(place: int, report: _Report) -> tuple[SessionId, int, int] | None:
    """Return a key that is equal for neighbouring reports that can share one message.

    `place` is the report's index in its list. Return None if the report must travel alone,
    because it has an error, output or buffers.
    """
    end = report.message
    if type(end) is not TaskFinished or end.status != "ok" or end.outputs or report.buffers:
        return None
    return session_of(end.task_id), end.run, report.start - place


def _unless_consecutive(numbers: Sequence[int]) -> list[int]:
    """Return task numbers as a list, or [] if they are consecutive and need no listing."""
    in_a_row = range(numbers[0], numbers[0] + len(numbers))
    return [] if isinstance(numbers, range) or [*numbers] == [*in_a_row] else [*numbers]


class Results:
    """The engine's results, from the end of their task until the controller acknowledges them.

    A result is *in hand* while it has not been sent yet.

    Parameters
    ----------
    queue
        Its tasks are closed when the controller has their results.

    Attributes
    ----------
    since_s
        No result in hand was finished earlier, by `time.monotonic` or the clock given.
    extra_s
        How much longer than usual they may be held back; see `flush_interval`.
    hold_buffers
        Whether `settle` may free buffers, so that it should be called soon.
    shared_bytes
        The size of the frames of the series in hand.
    """

    def __init__(self, queue: WorkQueue) -> None:
        self.since_s = self.extra_s = 0.0
        self.hold_buffers = False
        self.shared_bytes = 0
        self._queue = queue
        self._lock = threading.Lock()
        self._in_hand: list[_Report] = []
        self._latest: LoggedResults | None = None  # also unsent, after the others
        self._put: dict[LinkName, deque[tuple[int, list[_Report]]]] = {
            "bulk": deque(),
            "control": deque(),
        }

    def add(
        self,
        task: QueuedTask,
        result: TaskFinished,
        buffers: Sequence[Buffer] = (),
        now_s: float | None = None,
    ) -> None:
        """Add a task's result to those that wait to be sent.

        `now_s` is the current monotonic time.
        """
        with self._lock:
            self._close_latest()
            if not self._in_hand:
                self.since_s = time.monotonic() if now_s is None else now_s
            self._in_hand.append(_Report(task.start, 1, result, buffers))
        if buffers:
            self.hold_buffers = True

    def begin(self, latest: LoggedResults | None) -> None:
        """Register a series of short tasks, whose results are sent from the crash log.

        Short tasks write their results straight there, which saves a call of `add` for each.
        `latest` reads them as they appear. The unsent results of the previous series join the
        queue for sending. With None, no new series begins.
        """
        with self._lock:
            self._close_latest()
            self._latest = latest

    def _close_latest(self) -> None:
        if self._latest:
            self._in_hand.append(report := self._latest.take())
            self.shared_bytes += sum(map(size_of, report.buffers))
        self._latest = None

    @property
    def rescue_s(self) -> float:
        """When the I/O thread should send the results, if the main thread has not.

        This is a monotonic time. The main thread holds results back to send several at once,
        and may then be busy with a long task. Finished results must not wait for the end of
        that.
        """
        return self.since_s + self.extra_s + RESCUE_S

    def __bool__(self) -> bool:
        """Return whether the result of any finished task waits to be sent to the controller.

        Results that were sent, but are not acknowledged yet, do not count.
        """
        return bool(self._in_hand or self._latest)

    def put_on(self, link: LinkEnd[ToEngine]) -> None:
        """Put all unsent results on a link of the calling thread, which must flush it."""
        with self._lock:
            reports, self._in_hand = self._in_hand, []
            if len(reports) > 1:
                reports = list(_joined(reports))
            self.extra_s, self.shared_bytes = 0.0, 0
            if self._latest:
                reports.append(self._latest.take())
            if not reports:
                return
            for report in reports:
                link.put(report.message, report.buffers)
            self._put[link.link].append((link.sender.put_count, reports))

    def put_at_once(self, start: int, message: TaskFinished, link: LinkEnd[ToEngine]) -> None:
        """Put one result without buffers on the link to the controller, without queueing it.

        This is a shortcut that lowers the latency of a single task. No other result may be
        waiting, and the caller must flush `link`. The result is remembered until the controller
        acknowledges it. `start` is how many tasks the engine had started before this one.
        """
        report = _Report(start, 1, message)
        with self._lock:
            link.put(message)
            self._put[link.link].append((link.sender.put_count, [report]))

    def settle(self, link: LinkEnd[ToEngine]) -> bool:
        """Forget results that the controller has acknowledged; return whether any were."""
        put = self._put[link.link]
        count = link.acknowledged_count
        if not put or put[0][0] > count:
            return False
        start = end = put[0][1][0].start
        with self._lock:
            while put and put[0][0] <= count:
                for report in put.popleft()[1]:
                    if report.start != end:
                        self._queue.close(start, end - start)
                        start = report.start
                    end = report.start + report.task_count
        self._queue.close(start, end - start)
        if not put:
            self.hold_buffers = False
        return True

    def unsettled(self) -> bool:
        """Return whether any result is unsent, or not yet acknowledged by the controller."""
        return bool(self or self._put["bulk"] or self._put["control"])

    def unacknowledged(self, name: LinkName) -> list[Item]:
        """Return the unacknowledged result messages of a link, with their buffers."""
        with self._lock:
            return [
                (report.message, report.buffers)
                for _, reports in self._put[name]
                for report in reports
            ]


def hand_over(
    results: Results, control: PeerLink[ToEngine], poller: PeerPoller, waker: Waker
) -> None:
    """Wait until a controller has recorded all results, after the supervisor has gone.

    Without a supervisor, nobody else can report them. The controller may be restarting.
    """
    count = control.sender.put_count
    give_up_s = time.monotonic() + settings.HAND_OVER_S
    while results.unsettled() and control.acknowledged_count < count:
        control.flush()
        now_s = time.monotonic()
        due_s = min(control.tick(now_s), give_up_s)
        if now_s >= give_up_s:
            return
        if waker in poller.poll(due_s - now_s):
            waker.drain()
        if any(isinstance(said, StopEngine | Refused) for said, _ in control.receive()):
            return
