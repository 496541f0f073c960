"""The progress of a result: as text, and as a table for notebooks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple

from parallelz.client.results.failure_table import FailedPlace, failure_rows
from parallelz.client.results.html_table import html_table
from parallelz.client.results.task_group import Place
from parallelz.protocol.safe_strings import counted
from parallelz.protocol.states import ABORTED, FAILED, is_failure, state_of

NAMES_COUNT_MAX = 3

Numbered = Iterable[tuple[int, Place]]
"""The tasks that may have failed, with their numbers in the result."""


class Summary(NamedTuple):
    """The state of a result, as far as its client knows without asking."""

    total: int
    done_count: int
    states: Counter[str]  # see `count_states`
    pending_text: str  # why the result is not ready; "": it is

    def setbacks(self) -> list[str]:
        """Return phrases for the failed and the aborted tasks."""
        failed, aborted = self.states[FAILED], self.states[ABORTED]
        return [counted(failed, "failure")] * bool(failed) + [f"{aborted} aborted"] * bool(
            aborted
        )

    def text(self) -> str:
        """Return a phrase such as ``"pending, 3 of 8 done, 1 failure"``."""
        end = FAILED if self.states[FAILED] else "finished"
        if self.total <= 1:
            return self.pending_text or (ABORTED if self.states[ABORTED] else end)
        pending = [self.pending_text, f"{self.done_count} of {self.total} done"]
        return ", ".join((pending if self.pending_text else [end]) + self.setbacks())

    def html(
        self,
        kind: str,
        name: str,
        elapsed_s: float,
        failures: Iterable[FailedPlace],
        more: str = "",
    ) -> str:
        """Return what notebooks show: the text, a progress bar, and the errors."""
        rows = failure_rows(failures)
        amounts = f'value="{self.done_count}" max="{max(self.total, 1)}"'
        colour = ' style="accent-color:#d32f2f"' if rows else ""
        bar = f" <progress {amounts}{colour}></progress>"
        return html_table(
            kind, f"{name}: {self.text()}{more}, {elapsed_s:.1f} s", rows, extra=bar
        )


def count_states(tasks: Numbered) -> Counter[str]:
    """Count those of the tasks that have finished, by state."""
    answers = (submission.answers[index] for _, (submission, index) in tasks)
    return Counter(state_of(answer.status) for answer in answers if answer is not None)


def failed_tasks(
    tasks: Numbered, items_of: Callable[[int], range | None]
) -> Iterable[FailedPlace]:
    """Yield the tasks that have failed so far. An aborted task is no failure."""
    for number, (submission, index) in tasks:
        answer = submission.answers[index]
        if answer is not None and is_failure(answer.status):
            yield FailedPlace(submission.name, answer, items_of(number))


def function_names(places: Iterable[Place]) -> str:
    """Return the names of the first few functions that the tasks call."""
    names = list(dict.fromkeys(submission.name for submission, _ in places))
    return ", ".join(names[:NAMES_COUNT_MAX]) + ", ..." * (len(names) > NAMES_COUNT_MAX)
