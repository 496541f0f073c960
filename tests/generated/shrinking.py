"""Delete the steps of a failing program that its failure does not need."""

from __future__ import annotations

from collections.abc import Callable

from generated.comparing import Verdict
from generated.runner import Case

WIDTHS = (4, 1)  # how many neighbouring steps each pass tries to delete at once


def shrink(
    program: list[str],
    verdict: Verdict,
    case_of: Callable[[list[str]], Case],
    judge: Callable[[Case], Verdict],
) -> tuple[list[str], Verdict]:
    """Return a shorter program that fails in the same way, and its verdict.

    `case_of` asks the oracle, which also drops the steps that needed a deleted one.
    """
    program = program[: verdict.step_count]
    for width in WIDTHS:
        end = len(program) - 1  # the last step shows the failure, so it stays
        while end > 0:
            start = max(end - width, 0)
            shorter = case_of(program[:start] + program[end:])
            end = start
            if not shorter.reports or shorter.program[-1] != program[-1]:
                continue
            found = judge(shorter)
            if (found.word, found.kind) == (verdict.word, verdict.kind):
                program, verdict = shorter.program[: found.step_count], found
                end = min(end, len(program) - 1)
    return program, verdict
