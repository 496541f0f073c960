"""Delete the steps of a failing program that its failure does not need."""

from __future__ import annotations

from collections.abc import Callable

from generated.comparing import Verdict
from generated.runner import Case

WIDTHS = (4, 1)  # how many neighbouring steps each pass tries to delete at once


def delete_steps[Step](
    steps: list[Step], attempt: Callable[[list[Step]], list[Step] | None]
) -> list[Step]:
    """Return the steps that a failure needs. The last one shows the failure, so it stays.

    `attempt` returns None if a shorter list does not fail in the same way. Otherwise it returns
    that list, from which it may drop more steps.
    """
    for width in WIDTHS:
        end = len(steps) - 1
        while end > 0:
            start = max(end - width, 0)
            steps = attempt(steps[:start] + steps[end:]) or steps
            end = min(start, len(steps) - 1)
    return steps


def shrink(
    program: list[str],
    verdict: Verdict,
    case_of: Callable[[list[str]], Case],
    judge: Callable[[Case], Verdict],
) -> tuple[list[str], Verdict]:
    """Return a shorter program that fails in the same way, and its verdict.

    `case_of` asks the oracle, which also drops the steps that needed a deleted one.
    """

    def attempt(steps: list[str]) -> list[str] | None:
        nonlocal verdict
        shorter = case_of(steps)
        if not shorter.reports or shorter.program[-1] != steps[-1]:
            return None
        found = judge(shorter)
        if not found.is_like(verdict):
            return None
        verdict = found
        return shorter.program[: found.step_count]

    program = delete_steps(program[: verdict.step_count], attempt)
    return program, verdict
