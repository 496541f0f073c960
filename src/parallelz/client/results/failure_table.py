"""The failures of a result as a table, grouped by cause as in the dashboard and reports."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from parallelz.client.wire.pending.submission import Answer
from parallelz.protocol.safe_strings import clip
from parallelz.protocol.states import Cause, cause_of, group_failures

ERROR_LENGTH_MAX = 300  # characters of an error in a table
NUMBERS_SHOWN_MAX = 10

_ITEMS_NOTE = re.compile(r"It was items? (\d+)(?: to (\d+))? of the map;")


class FailedPlace(NamedTuple):
    """A task that has failed, and the items of a map that it concerns, if any."""

    function: str
    answer: Answer
    items: range | None

    def error(self) -> tuple[str, str]:
        """Return the name of the error and its message."""
        error = self.answer.error
        return (error.ename, error.evalue) if error else (self.answer.status, "")

    def cause(self) -> Cause:
        """Return the key that it shares with similar failures."""
        return cause_of(self.function, *self.error())


def failure_rows(failures: Iterable[FailedPlace]) -> list[dict[str, object]]:
    """Return a row for each cause, with its items, its engines and its first error."""
    rows: list[dict[str, object]] = []
    for group in group_failures(failures, FailedPlace.cause).values():
        engines = sorted({each.answer.engine_id for each in group} - {-1})
        text = ": ".join(filter(None, group[0].error())).partition("\n")[0]
        is_alike = all(each.error() == group[0].error() for each in group)
        rows.append(
            {
                "failures": len(group),
                "items": numbers_text(each.items for each in group if each.items),
                "engines": numbers_text(range(each, each + 1) for each in engines),
                "error": clip(text, ERROR_LENGTH_MAX) + ("" if is_alike else " (and similar)"),
            }
        )
    return rows


def numbers_text(numbers: Iterable[range]) -> str:
    """Return numbers as text, such as ``"3, 5 to 9"``; of many only the first few."""
    merged: list[range] = []
    for each in numbers:
        if merged and merged[-1].stop == each.start:
            merged[-1] = range(merged[-1].start, each.stop)
        else:
            merged.append(each)
    parts = [
        f"{each[0]} to {each[-1]}" if len(each) > 1 else f"{each[0]}"
        for each in merged[:NUMBERS_SHOWN_MAX]
    ]
    return ", ".join(parts) + ", ..." * (len(merged) > NUMBERS_SHOWN_MAX)


def failed_items(answer: Answer | None, first: int, count: int) -> range:
    """Return the items that the failure of a task concerns, given those that the task has."""
    item = answer.error.item if count > 1 and answer and answer.error else -1
    return range(first, first + count) if item < 0 else range(first + item, first + item + 1)


def note_on(items: range) -> str:
    """Return the note that says which items of a map an error concerns."""
    which = f"item{'s' if len(items) > 1 else ''} {numbers_text([items])}"
    return f"It was {which} of the map; the first item is number 0."


def items_in(note: str) -> range | None:
    """Return the items that a note of `note_on` names; None for any other note."""
    found = _ITEMS_NOTE.match(note)
    return range(int(found[1]), int(found[2] or found[1]) + 1) if found else None
