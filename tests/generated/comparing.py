"""Compare what a program prints with parallelz and with the oracle.

Each map prints a report: a list of what `look` has returned in each task, and in the program.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from generated.vocabulary import home_of, is_map

REPORT_PREFIX = "SEEN "
OUTCOME, REFUSED = "outcome", "refused"  # see `attempt` in the prelude
WARNING = re.compile("(?:Correctness|DataLoss|Parallelz)Warning: .*")


class Verdict(NamedTuple):
    word: str  # "same"; "silent" or "warned" for a difference; "error"; or "hang"
    kind: str = ""  # stays the same while a program shrinks
    detail: str = ""
    step_count: int | None = None  # up to the map that shows it

    def is_like(self, other: Verdict) -> bool:
        return (self.word, self.kind) == (other.word, other.kind)


def reports_in(output: str) -> list[list]:
    lines = [line for line in output.splitlines() if line.startswith(REPORT_PREFIX)]
    return [ast.literal_eval(line.removeprefix(REPORT_PREFIX)) for line in lines]


def differences(expected: list, actual: list) -> Iterator[tuple[str, str]]:
    """Yield the kind and a description of each difference between two reports."""
    if len(actual) != len(expected):
        yield "length", f"the map has {len(actual) - 1} results, not {len(expected) - 1}"
        return
    for in_loop, in_map in zip(expected, actual, strict=True):
        (loop_values, loop_links, _), (values, links, read_only) = in_loop, in_map
        in_both = loop_values.keys() & values.keys()
        for pair in sorted(set(loop_links) ^ set(links)):
            # No write can show whether two read-only arrays share their memory.
            if in_both.issuperset(pair) and not set(read_only).issuperset(pair):
                how = "split" if pair in loop_links else "merged"
                homes = "/".join(sorted(map(home_of, pair)))
                yield f"{how} {homes}", f"{pair[0]} and {pair[1]} are {how}"
        for label, value in loop_values.items():
            if values.get(label) not in (value, REFUSED):
                yield f"value {home_of(label)}", f"{label} is {values.get(label)}, not {value}"


def verdict_of(program: list[str], reports: list[list], outcomes: Iterable[tuple]) -> Verdict:
    """Judge a program by its first difference from the oracle's `reports`.

    For each process, `outcomes` has the error that ended it, and its output. The error is ""
    if there was none, and None if the process did not finish.
    """
    map_ends = [count for count, step in enumerate(program, 1) if is_map(step)]
    pending = list(zip(map_ends, reports, strict=True))
    warning = None
    for error, output in outcomes:
        for line in output.splitlines():
            warning = warning or WARNING.search(line)
            for actual in reports_in(line):
                end, expected = pending.pop(0)
                if found := list(differences(expected, actual)):
                    detail = "; ".join(description for _, description in found[:3])
                    if warning and OUTCOME not in expected[0][0]:
                        return Verdict("warned", in_general(warning[0]), detail, end)
                    route = program[end - 1].rpartition("# ")[2]
                    return Verdict("silent", f"{found[0][0]}, {route}", detail, end)
        if error != "":
            end = pending[0][0] if pending else len(program)
            word = "hang" if error is None else "error"
            return Verdict(word, in_general(error or ""), last_lines(output), end)
    if pending:
        return Verdict("silent", "no report", "a map has printed nothing", pending[0][0])
    return Verdict("same")


def in_general(message: str) -> str:
    """Return the beginning of a message, without its numbers and the name of an engine."""
    return re.sub(r"\[.*?\]|\d+", "", message)[:99]


def last_lines(output: str) -> str:
    lines = [line for line in output.splitlines() if not line.startswith(REPORT_PREFIX)]
    return "\n".join(lines[-30:])
