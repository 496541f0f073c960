"""Watches for the ends of tasks, for callbacks and for the conditions of waits."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Literal, get_args

from parallelz.client.results.task_group import TaskRef, has_failed, submissions_of
from parallelz.client.wire.pending.submission import Submission
from parallelz.client.wire.pump import Pump

ReturnWhen = Literal["FIRST_COMPLETED", "FIRST_EXCEPTION", "ALL_COMPLETED"]
"""What to wait for, as in `concurrent.futures`."""


def not_ready(pending_count: int, count: int) -> TimeoutError:
    """Return the TimeoutError for a result that was read before its tasks had ended."""
    if count == 1:
        text = "The task continues; wait for it, or end it with cancel()."
    else:
        text = (
            f"The results of {max(pending_count, 1)} of {count} tasks have not arrived. These"
            " tasks continue; wait for them, or end them with cancel()."
        )
    return TimeoutError(f"Result not ready. {text}")


@contextlib.contextmanager
def watching(
    submissions: Iterable[Submission],
    note: Callable[[Submission, int], None],
    *,
    is_live: bool = False,
) -> Iterator[None]:
    """Call ``note(submission, index)`` for each task that ends during a ``with`` block.

    If `is_live`, `note` is also called when a task prints, so that its output can be shown
    while it runs.
    """
    watchers = [(each, partial(note, each)) for each in submissions]
    try:
        for each, watcher in watchers:
            if is_live:
                each.live_watchers = (*each.live_watchers, watcher)
            else:
                each.watch(watcher)
        yield
    finally:
        for each, watcher in watchers:
            if is_live:
                each.live_watchers = tuple(k for k in each.live_watchers if k is not watcher)
            else:
                each.unwatch(watcher)


@contextlib.contextmanager
def noted_ends(places: Sequence[TaskRef]) -> Iterator[deque[int]]:
    """Yield a deque that collects the index in `places` of each task that has ended.

    It starts with the tasks that have ended already, and grows while the block runs.
    """
    numbers = {place: number for number, place in enumerate(places)}
    ended: deque[int] = deque()

    def note(submission: Submission, index: int) -> None:
        number = numbers.pop((submission, index), None)  # two threads can note the same end
        if number is not None:
            ended.append(number)

    with watching(submissions_of(places), note):
        for submission, index in places:
            if submission.has_ended(index):
                note(submission, index)
        yield ended


class CallWhenDone:
    """Calls a function once, as soon as `is_done` returns True.

    `is_done` is checked at once, and then whenever a task of the `submissions` ends, in the
    thread that receives the client's messages. If `pump`, the client's message loop, is given,
    the function is also called when the connection ends, so that nobody waits forever.
    """

    def __init__(
        self,
        submissions: Iterable[Submission],
        is_done: Callable[[], bool],
        function: Callable[[], object],
        pump: Pump | None = None,
    ) -> None:
        self.submissions = list(submissions)
        self._is_done = is_done
        self._once = iter([function])  # several threads may check at the same time
        for submission in self.submissions:
            submission.watch(self._check)  # this keeps the object alive
        self._check(0)
        if pump is not None:
            pump.end_watchers.add(self)
            if pump.obstacle:
                self.take_end(pump.obstacle)

    def _check(self, _: int) -> None:
        if self._is_done():
            self.take_end("")

    def take_end(self, reason: str) -> None:
        """Run the callback because the connection has ended, unless it has already run."""
        for function in self._once:
            function()

    def give_up(self) -> None:
        """Stop watching the tasks, so that their ends no longer trigger the callback."""
        for submission in self.submissions:
            submission.unwatch(self._check)


def settle(future: Future[Any], get: Callable[[], object]) -> None:
    """Complete a future with the value that `get` returns, or the error that it raises."""
    try:
        future.set_result(get())
    except Exception as error:  # noqa: BLE001 - may be of any class of the user
        future.set_exception(error)


def all_of[T](is_over: Callable[[T], bool], items: Sequence[T]) -> Callable[[], bool]:
    """Return a function that checks whether `is_over` is true for all items.

    Once it is true for an item, it must stay so, because each check continues where the last
    one stopped.
    """
    count = 0

    def is_done() -> bool:
        nonlocal count
        while count < len(items) and is_over(items[count]):
            count += 1
        return count == len(items)

    return is_done


@contextlib.contextmanager
def first_ended(
    places: Sequence[TaskRef], return_when: ReturnWhen, is_ready: Callable[[], bool]
) -> Iterator[Callable[[], bool]]:
    """Yield a function that says whether a wait for the first of these tasks is over."""
    if return_when not in get_args(ReturnWhen):
        raise ValueError(
            f"return_when is one of {', '.join(get_args(ReturnWhen))}, not {return_when!r}"
        )
    with noted_ends(places) as ended:

        def has_come() -> bool:
            while ended:
                if return_when == "FIRST_COMPLETED" or has_failed(places[ended[0]]):
                    return True
                ended.popleft()
            return is_ready()

        yield has_come
