"""What you see while you wait for a call: output, the first failure, and a progress bar.

The waiting thread looks for news ten times a second. Nothing is done for each task, so a
map of a million quiet items costs no more than one of ten.
"""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property, partial
from operator import attrgetter
from typing import TYPE_CHECKING, Protocol

from parallelz.client.results.deadlines import deadline_of, time_left
from parallelz.client.results.debugger import debug_stopped
from parallelz.client.results.failure_table import Summary, failure_line
from parallelz.client.results.output.live_echo import LiveEcho
from parallelz.client.results.task_group import TaskRef
from parallelz.client.wire.connection import Connection, Request
from parallelz.client.wire.pending.held_result import HeldResult
from parallelz.client.wire.pending.submission import Answer, Submission
from parallelz.display.live_lines import live_lines
from parallelz.errors import RemoteError
from parallelz.ids import TaskId
from parallelz.protocol.messages import AskState
from parallelz.protocol.states import FAILED, is_failure, state_of
from parallelz.safe_strings import counted
from parallelz.system.output import footer
from parallelz.system.output.safe_writes import write_safely
from parallelz.system.python.lending import is_on_engine

if TYPE_CHECKING:
    from parallelz.client.results.estimate import Estimate
    from parallelz.display.progress import FindOldest

SHORT_CALL_S = 0.01  # preparing a display would take a noticeable part of a shorter call
PERIOD_S = 0.1

PATIENCE_S = 1.0
"""A shorter wait needs no explanation, and no early word about a failure."""

ESTIMATED_COUNT_MAX = 10_000
"""With more tasks, their rate predicts the end well enough, and costs nothing."""


class Tasks(Protocol):
    """The members of an `AsyncResult` that are needed to show its progress and output."""

    _connection: Connection
    _is_single: bool
    _submission: Submission | None
    _chunk_lengths: Sequence[int] | None

    @property
    def _places(self) -> Sequence[TaskRef]: ...
    @property
    def progress(self) -> int:
        """How many tasks, or items of a map, have ended; the progress bar shows this count."""

    def __len__(self) -> int: ...
    def _submissions(self) -> list[Submission]: ...
    def _is_done(self) -> bool: ...
    def _names(self) -> str: ...
    def _failed_items(self, number: int, /) -> range | None: ...


def ends_quietly(connection: Connection, call: Submission | None) -> bool:
    """Wait for `SHORT_CALL_S` at most; return whether a call has ended without any output."""
    if call is None or is_on_engine():  # in a task, the wait would delay lending its engine
        return False
    if not connection.wait(lambda: not call.pending_count, SHORT_CALL_S):
        return False
    return not call.unsliced if call.answer is None else call.answer.outputs is None


class News:
    """Shows the new output of a result's tasks, and counts their failures, each only once.

    It outlasts a `CallDisplay`, so a second wait repeats nothing. `is_only_copy` says that the
    output cannot be fetched later; see `OutputEcho`.

    Attributes
    ----------
    states
        How many of the tasks, or items of chunks, have failed or were aborted.
    first_failure
        The number and the answer of the task whose failure has arrived first.
    is_failure_shown
        Whether the user needs no word of that failure.
    large
        The numbers of the tasks whose results have arrived with buffers.
    """

    def __init__(self, tasks: Tasks, *, is_only_copy: bool = False) -> None:
        has_headings = not (tasks._is_single or is_only_copy)
        self.echo = LiveEcho(has_headings=has_headings, is_only_copy=is_only_copy)
        self._is_only_copy = is_only_copy
        self.states: Counter[str] = Counter()
        self.first_failure: tuple[int, Answer] | None = None
        self.is_failure_shown = False
        self.large: list[int] = []
        self._picked = tasks._places if tasks._submission is None else None
        self._read_counts = dict.fromkeys(tasks._submissions(), 0)  # of their notable answers

    def read(self) -> None:
        """Print the output that has arrived since the last call, and count new failures."""
        for submission, count in self._read_counts.items():
            # Then `stream_output`, or a pool, shows it.
            is_echoed = not submission.live_watchers
            ended = submission.notable_indices(count)
            self._read_counts[submission] = count + len(ended)
            for index in sorted(ended):
                if (number := self._number_of((submission, index))) is not None:
                    self._take_end(number, submission.answers[index])
                    if is_echoed:
                        self.echo.read((submission, index), is_last=True)
                        if self._is_only_copy:
                            submission.drop_text(index)
            for index in sorted(submission.live or ()) if is_echoed else ():
                place = (submission, index)
                if submission.is_pending(index) and self._number_of(place) is not None:
                    self.echo.read(place, is_last=False)

    def _take_end(self, number: int, answer: Answer | None) -> None:
        assert answer is not None
        self.states[state_of(answer.status)] += 1
        if answer.outputs is not None:
            self.states[FAILED] += answer.outputs.failed_count
        if self.first_failure is None and is_failure(answer.status):
            self.first_failure = number, answer
        if answer.status == "ok" and type(answer.buffers) is not HeldResult and answer.buffers:
            self.large.append(number)

    def _number_of(self, place: TaskRef) -> int | None:
        """Return a task's index in the result that is shown; None if it is not part of that.

        A result may cover only some tasks of a submission, as after `split`.
        """
        return place[1] if self._picked is None else self._numbers.get(place)

    @cached_property
    def _numbers(self) -> dict[TaskRef, int]:
        return {place: number for number, place in enumerate(self._picked or ())}


class CallDisplay:
    """Shows tasks' output, their first failure and a progress bar while the user waits.

    It is updated during the waits in a ``with`` block, and shows the rest at the block's end.

    Parameters
    ----------
    has_bar
        Whether to show a progress bar.
    label
        Of that bar. "": the names of the functions.
    find_oldest
        For that bar, too.
    at_update
        Called periodically during a wait, after `news` has been read.
    at_large_result
        Called during a wait with each new number in `News.large`.
    """

    def __init__(
        self,
        tasks: Tasks,
        news: News,
        *,
        has_bar: bool = False,
        label: str = "",
        find_oldest: FindOldest | None = None,
        period_s: float = PERIOD_S,
        at_update: Callable[[], object] = lambda: None,
        at_large_result: Callable[[int], object] | None = None,
    ) -> None:
        self._tasks, self._news, self._period_s = tasks, news, period_s
        self._connection = tasks._connection
        self._at_update, self._at_large_result = at_update, at_large_result
        self._lines = live_lines()
        self._began_s = time.monotonic()
        self._due_s = self._began_s + period_s
        self._progress = _Progress(tasks, label, find_oldest) if has_bar else None
        self._may_debug = True

    @contextlib.contextmanager
    def shown(self) -> Iterator[None]:
        """Show the progress bar, if any, during a block, and the last output at its end."""
        with contextlib.ExitStack() as stack:
            if self._progress is not None:
                stack.enter_context(self._progress.shown(self._news.states))
            stack.callback(self._finish)
            yield

    def _finish(self) -> None:
        if self._lines is not None:
            self._lines.show([])
        with footer.hidden():
            self._news.read()
            self._news.echo.finish()

    def wait(self, is_done: Callable[[], bool], timeout_s: float | None = None) -> bool:
        """Wait until `is_done` returns True, and keep the output and the progress bar updated.

        Return False if `timeout_s` passes first. Without a time limit, a task that stops at a
        breakpoint opens its debugger here, because it would otherwise never end.
        """
        until_s, stopped = deadline_of(timeout_s), self._connection.debuggers.stopped

        def wants_debugger() -> bool:
            return bool(stopped) and timeout_s is None and self._may_debug

        while True:
            if time.monotonic() >= self._due_s:
                self._update()
            pause_s = time_left(self._due_s if until_s is None else min(self._due_s, until_s))
            self._connection.wait(lambda: wants_debugger() or is_done(), pause_s)
            if is_done():
                return True
            if wants_debugger():
                with footer.hidden():
                    self._may_debug = debug_stopped(self._connection, self._news.read)
            elif time_left(until_s) == 0:
                return False

    def _update(self) -> None:
        news = self._news
        news.read()
        if self._lines is not None:
            self._lines.show(news.echo.changing_lines())
        if self._progress is not None:
            self._progress.update(news.states)
        if news.first_failure is not None and not news.is_failure_shown:
            self._take_failure(*news.first_failure)
        self._at_update()
        self._due_s = time.monotonic() + self._period_s
        while self._at_large_result is not None and news.large:
            self._at_large_result(news.large.pop())

    def _take_failure(self, number: int, answer: Answer) -> None:
        if time.monotonic() - self._began_s >= PATIENCE_S and not self._tasks._is_done():
            self._news.is_failure_shown = True
            items = self._tasks._failed_items(number)
            write_safely("stderr", f"{failure_line(self._tasks._names(), items, answer)}\n")


class _Progress:
    def __init__(self, tasks: Tasks, label: str, find_oldest: FindOldest | None) -> None:
        from parallelz.display.progress import Bar

        self._tasks, self._connection = tasks, tasks._connection
        self._bar = Bar(len(tasks), "task", label or tasks._names(), done=tasks.progress)
        self._bar.find_oldest = find_oldest
        self._estimate: Estimate | None = None
        self._until_end = contextlib.ExitStack()
        self._changed_s = time.monotonic()  # of the last progress or question
        self._questions: list[Request] = []

    @contextlib.contextmanager
    def shown(self, states: Counter[str]) -> Iterator[None]:
        with self._until_end as stack:
            stack.enter_context(self._bar)
            stack.callback(self._drop_questions)
            stack.callback(partial(self._count, states))
            yield

    def update(self, states: Counter[str]) -> None:
        if self._estimate is None and self._bar.is_visible():
            self._begin_estimate()
        self._count(states)
        if self._bar.is_visible():
            self._explain()
            self._bar.show()

    def _begin_estimate(self) -> None:
        """Do this late, because most maps in a loop end before their bar is drawn again."""
        from parallelz.client.results.estimate import Estimate

        tasks = self._tasks
        if len(tasks._places) <= ESTIMATED_COUNT_MAX:
            self._estimate = Estimate(self._connection, tasks._places, tasks._chunk_lengths)
            self._until_end.callback(self._estimate.close)

    def _count(self, states: Counter[str]) -> None:
        bar, done = self._bar, self._tasks.progress
        if done != bar.done:
            bar.done, bar.reason, self._changed_s = done, "", time.monotonic()
            self._drop_questions()
        bar.setbacks = ", ".join(Summary(0, 0, states, "").setbacks()) if states else ""
        bar.has_failed = states[FAILED] > 0
        if done == len(self._tasks):
            bar.left_s = 0.0
        elif self._estimate is not None:
            bar.left_s = self._estimate.left_s()

    def _drop_questions(self) -> None:
        while self._questions:
            self._questions.pop().drop()

    def _explain(self) -> None:
        """Find out why the progress bar has stood still for a second, and show that below it.

        This never blocks: one call sends the questions to the controller, and a later one reads
        the answers.
        """
        if not self._questions:
            if time.monotonic() - self._changed_s >= PATIENCE_S:
                self._changed_s = time.monotonic()
                self._ask()
        elif all(question.is_answered() for question in self._questions):
            why, running = self._questions
            with contextlib.suppress(RemoteError):
                (sentence,) = why.take(list[str])
                is_stuck = sentence and not any(running.take(list[bool]))
                self._bar.reason = self._reason(sentence) if is_stuck else ""
            self._drop_questions()

    def _ask(self) -> None:
        submissions, ask = self._tasks._submissions(), self._connection.ask
        # A map with priorities submits its items in another order.
        if not (first := _first_pending(sorted(submissions, key=attrgetter("first_number")))):
            return
        # A later stage of a pipeline is not stuck while an earlier one runs.
        awaited = self._connection.ledger.awaited.submissions()
        oldest = _first_pending(awaited) if any(map(_has_dependencies, submissions)) else []
        self._questions = [
            ask(partial(AskState, question="why", task_ids=first)),
            ask(partial(AskState, question="running", task_ids=first + oldest)),
        ]

    def _reason(self, sentence: str) -> str:
        """Return the explanation to show while the progress bar stands still.

        `sentence` says why the first unfinished task is not running.
        """
        if not self._connection.ledger.engines and (cause := self._connection.why_no_engines()):
            return f"{sentence}. {cause}"
        ours = {each for each in self._tasks._submissions() if each.pending_count}
        first_number = min((each.first_number for each in ours), default=0)
        awaited = self._connection.ledger.awaited.submissions()
        if count := sum(k.pending_count for k in awaited if k.first_number < first_number):
            return (
                f"{sentence}. You have {counted(count, 'unfinished task')} from earlier calls."
                " To end all your tasks, interrupt this wait and call rc.cancel()"
            )
        return sentence


def _first_pending(submissions: Iterable[Submission]) -> list[TaskId]:
    for submission in submissions:
        for number in submission.pending_numbers():
            return [submission.task_id(number - submission.first_number)]
    return []


def _has_dependencies(submission: Submission) -> bool:
    options = submission.options
    return bool(submission.inputs or (options and (options.after or options.follow)))
