"""Predicts when the tasks of a result will have finished."""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Sequence

from parallelz.client.results.task_ends import noted_ends
from parallelz.client.results.task_group import TaskRef
from parallelz.client.wire.connection import Connection, Request
from parallelz.errors import RemoteError
from parallelz.protocol.messages import AskState

ROUNDS_MEASURED = 2
"""After each engine has run this many tasks, the concurrency is known."""


class Estimate:
    """Predicts how long the tasks of a result still need, for its progress bar.

    It extrapolates from the running times of the tasks that have ended. Until the first has, it
    uses the duration that the controller knows from earlier tasks with the same function.

    Parameters
    ----------
    lengths
        How many items each task has. None: one each.
    """

    def __init__(
        self, connection: Connection, places: Sequence[TaskRef], lengths: Sequence[int] | None
    ) -> None:
        self._connection = connection
        self._places = places
        self._lengths = lengths
        self._until_close = contextlib.ExitStack()
        self._news = self._until_close.enter_context(noted_ends(places))
        self._ended_count = 0
        self._left_count = float(len(places) if lengths is None else sum(lengths))
        self._run_count = 0.0  # items of tasks that ran to their end
        self._run_s = 0.0  # how long they took on their engines
        self._start_s = 0.0  # Unix time: when the first of them started; before: submitted
        self._last_s = 0.0  # and when the last of them ended
        self._usual_s: float | None = None  # for an item, from earlier tasks
        self._request: Request | None = None
        pending = next((n for n, (task, i) in enumerate(places) if not task.answers[i]), None)
        if pending is not None:
            submission, index = places[pending]
            self._asked_count = 1 if lengths is None else max(lengths[pending], 1)
            asked = [submission.task_id(index)]
            self._request = connection.ask(lambda n: AskState(n, "durations", asked))
            self._until_close.callback(self._request.drop)
            self._start_s = submission.submitted_s

    def close(self) -> None:
        """Stop watching the tasks, and drop any open request to the controller."""
        self._until_close.close()

    def left_s(self) -> float | None:
        """Return the estimated seconds until all tasks have ended, for the progress bar.

        Return None if no duration is known yet, or if the predicted end has already passed.
        """
        self._take_news()
        self._take_answer()
        if not self._left_count:
            return 0.0
        item_s = self._run_s / self._run_count if self._run_count else self._usual_s
        if item_s is None:
            return None
        task_count = len(self._places)
        item_count = self._left_count + self._run_count
        lanes_count = self._lanes_count()
        if self._ended_count < ROUNDS_MEASURED * lanes_count:
            # The last round takes as long as the others, even if some engines have nothing.
            rounds = math.ceil(task_count / lanes_count)
            whole_s = rounds * item_s * item_count / task_count
        else:
            at_once = self._run_s / max(self._last_s - self._start_s, 1e-6)
            whole_s = item_s * item_count / max(min(at_once, lanes_count), 1.0)
        left_s = self._start_s + whole_s - time.time()
        return left_s if left_s > 0 else None

    def _lanes_count(self) -> int:
        """Return how many of the tasks can run at once, with one on each eligible engine."""
        used: set[int] = set()
        for submission in {submission for submission, _ in self._places}:
            chosen = submission.engine_ids
            if chosen is None and submission.options is not None:
                chosen = submission.options.engine_ids
            used.update(self._connection.ledger.engines if chosen is None else chosen)
        return max(min(len(used), len(self._places)), 1)

    def _take_news(self) -> None:
        while self._news:
            number = self._news.popleft()
            submission, index = self._places[number]
            answer = submission.answers[index]
            assert answer is not None
            self._ended_count += 1
            count = 1 if self._lengths is None else self._lengths[number]
            self._left_count -= count
            ran_s = answer.completed_s - answer.started_s
            if answer.started_s:
                # By the clock of this process, because that of the engine may be wrong.
                start_s = answer.received_s - ran_s
                self._start_s = min(self._start_s, start_s) if self._run_count else start_s
                self._last_s = max(self._last_s, answer.received_s)
                self._run_count += count
                self._run_s += ran_s

    def _take_answer(self) -> None:
        if self._request is not None and self._request.is_answered():
            with contextlib.suppress(RemoteError):
                (task_s,) = self._request.take(list[float | None])
                self._usual_s = None if task_s is None else task_s / self._asked_count
