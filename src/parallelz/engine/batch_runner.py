"""Runs the tasks of a batch one after another, with as little as possible around each.

A task of a map may take less than a microsecond, and what `Engine` and `Runner` do around a
single task takes several. So the first task of each turn goes through `Runner`, which prepares
the function, and the others call the function directly. `Runner` also reports all tasks that
fail, print something, or return what `ItemPickler` leaves to it.
"""

from __future__ import annotations

import pickle
import time
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, NamedTuple

from parallelz.engine.output import output
from parallelz.engine.plain_result import PlainResult
from parallelz.engine.results import ResultList, Results
from parallelz.engine.runner import UNPICKLING_NOTE, Outcome, Runner
from parallelz.engine.started import StartedTasks
from parallelz.engine.workqueue import QueuedBatch, QueuedTask
from parallelz.protocol import payload
from parallelz.protocol.item_pickler import NUMBER_TYPES, ItemPickler, is_bare
from parallelz.protocol.messages import TaskFinished
from parallelz.protocol.payload import PLAIN, PLAIN_PROTOCOL, Call
from parallelz.protocol.references import may_mention_reference
from parallelz.protocol.shared import Buffer, Frame
from parallelz.protocol.slices import RangeCalls, payload_of, without_frames
from parallelz.protocol.writable import WRITABLE

PERIOD_S = 0.002
"""After this time, the engine must look at its connections."""
_NUMBER_BYTES = 100  # an integer may be as large as any other result


class LastTask(NamedTuple):
    """A task whose outcome is not a plain result."""

    task: QueuedTask
    number: int  # from `StartedTasks.add`
    outcome: Outcome


class BatchRunner:
    """Runs many tasks that are alike.

    Parameters
    ----------
    started
        Where the engine notes the tasks that it starts.
    results
        Gets the plain results.
    pack
        Turns a result that is too large for a message into a frame.
    """

    def __init__(
        self,
        runner: Runner,
        started: StartedTasks,
        results: Results,
        pack: Callable[[memoryview], Buffer] = memoryview,
    ) -> None:
        self._runner = runner
        self._started = started
        self._results = results
        self._pack = pack
        self._pickler = ItemPickler(has_head=True)

    def accepts(self, batch: QueuedBatch) -> bool:
        """Return whether `run` can run these tasks."""
        return len(batch.numbers) > 1 and not self._runner.tracing.expected

    def run(self, batch: QueuedBatch) -> LastTask | None:
        """Run the tasks of the first batch in the queue, for `PERIOD_S` at most.

        Return the last one if its outcome is not a plain result.
        """
        first = len(batch.numbers) - batch.left_count
        left = batch.numbers[first:]
        if not left:  # the I/O thread has taken the last ones
            return None
        task = batch.task(first)  # is changed into each task in turn
        places = islice(batch.places, self._started.expect(batch.session_id, left))
        results = self._results.begin_list(
            task, numbers=tuple(left) if isinstance(left, list) else left
        )
        self._pickler.reset()
        self._runner.is_disturbed = False
        output.begin(task)
        first_number, first_start = self._started.count + 1, task.start
        outcome = self._run_each(batch, task, places, results)
        if outcome is None:
            output.pause()
            return None
        # Not the latest start, because other tasks may have run inside this one.
        return LastTask(task, first_number + task.start - first_start, outcome)

    def _run_each(  # noqa: C901, PLR0912 - each further call would slow down every task
        self, batch: QueuedBatch, task: QueuedTask, places: Iterator[int], results: ResultList
    ) -> Outcome | None:
        runner, pickler, numbers, run = self._runner, self._pickler, batch.numbers, batch.run
        add_start, add_end = results.started_s.append, results.completed_s.append
        add_item, finish_plain = results.items.append, self._started.finish_plain
        counters, number = self._started.counters, self._started.count
        clock, dumps, after_task = time.time, pickle.dumps, runner.after_task
        call, arguments, is_general = self._general_call(batch, task), range(len(numbers)), True
        began_s = started_s = clock()
        end_s, first_start, head = began_s + PERIOD_S, batch.first_start, b""
        data: Any
        for place in places:
            counters[0] = number = number + 1
            task.number, task.start = numbers[place], first_start + place
            try:
                try:
                    runner.running = task
                    if runner.to_interrupt:
                        runner.obey_interrupt(task)
                    value = call(arguments[place])
                    if runner.is_disturbed:
                        return runner.succeed(task, value, started_s)
                    is_number = type(value) in NUMBER_TYPES
                    if (
                        not is_number
                        or len(data := dumps(value, PLAIN_PROTOCOL)) > _NUMBER_BYTES
                    ):
                        if (data := pickler.dump(value, is_bare(value))) is None:
                            return runner.succeed(task, value, started_s)
                        head = results.head = pickler.head
                    if after_task:
                        for each in after_task:
                            each()
                    runner.running = None
                except BaseException as error:  # noqa: BLE001 - the user's code may raise SystemExit
                    return runner.fail(task, error, started_s)
            except BaseException as error:  # noqa: BLE001 - an interrupt hit our own code
                return runner.give_up(task, error, started_s)
            if output.is_used or runner.is_disturbed:
                return runner.conclude(task, *payload_of(data, head), started_s)
            completed_s = clock()
            add_start(started_s)
            add_end(completed_s)
            if type(data) is bytes:
                finish_plain(number, run, PlainResult(started_s, completed_s, data, head))
                add_item(data)
            else:
                add_item(self._finish_frame(task, number, data, started_s, completed_s))
            if not began_s <= completed_s < end_s:
                break
            started_s = completed_s
            if is_general:
                is_general = False
                call, arguments = self._quick_call(batch, call) or (call, arguments)
        return None

    def _general_call(self, batch: QueuedBatch, task: QueuedTask) -> Callable[..., object]:
        """Return a function that makes any call of a batch, given its place."""

        def call(place: int, loaded: Call | None = None) -> object:
            task.data, task.buffers = payload_of(batch.items[place])
            return self._runner.call(task, loaded)

        return call

    def _quick_call(
        self, batch: QueuedBatch, general: Callable[..., object]
    ) -> tuple[Callable[..., object], range] | None:
        """Return a faster function for the other calls, and its argument for each place."""
        defined = batch.function
        function = None if defined is None or defined.has_parts else defined.reusable
        if function is None:
            return None
        if isinstance(batch.items, RangeCalls):
            return function, batch.items.numbers
        items, frames = without_frames(batch.items)
        if frames:
            return None
        is_plain = payload.are_plain(items)
        load: Callable[[bytes], Any] = pickle.loads if is_plain else payload.load

        def call(place: int) -> object:
            if not is_plain and may_mention_reference(items[place]):
                return general(place)
            try:
                kind, args, kwargs = loaded = load(items[place])
            except Exception as error:
                error.add_note(UNPICKLING_NOTE)
                raise
            if kind != PLAIN or WRITABLE in kwargs:
                return general(place, loaded)
            return function(*args, **kwargs)

        return call, range(len(items))

    def _finish_frame(
        self, task: QueuedTask, number: int, data: Frame, started_s: float, completed_s: float
    ) -> Buffer:
        """Keep a result that is too large for a message; return its frame."""
        frame = self._pack(memoryview(data))
        finished = TaskFinished(
            task.task_id, "ok", started_s, completed_s, b"", 1, run=task.run
        )
        self._started.finish(number, finished, [frame])
        self._results.hold_buffers = True
        return frame
