"""Groups failures by cause, so that every view of a run shows the same groups."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple, TypeVar

from parallelz.protocol.safe_strings import without_numbers

MESSAGE_LENGTH_MAX = 300

_FILE = re.compile(r"""(?<![\w/])(?:~|\.{1,2})?/[^\s'"]+|(['"])[^'"]*\.[A-Za-z]\w{0,4}\1""")

T = TypeVar("T")


class Cause(NamedTuple):
    """What the failures of one group have in common."""

    function: str
    error: str  # the class of the exception
    pattern: str  # the message, with ``#`` for numbers, addresses, ids and file names


def cause_of(function: str, error: str, message: str) -> Cause:
    """Return the cause of a failure.

    >>> cause_of("fit", "ValueError", "tile 7 of 'north.csv' is empty").pattern
    'tile # of # is empty'
    """
    # Cut twice, because numbers of different lengths must not move the final cut.
    pattern = without_numbers(_FILE.sub("#", message[: 4 * MESSAGE_LENGTH_MAX]))
    return Cause(function, error, pattern[:MESSAGE_LENGTH_MAX])


def cause_in(record: Mapping[str, object]) -> Cause:
    """Return the cause of a failure from its record in the history."""
    error = record["ename"] or record["status"]
    return cause_of(str(record["name"] or "?"), str(error), str(record["evalue"] or ""))


def group_failures(failures: Iterable[T], cause: Callable[[T], Cause]) -> dict[Cause, list[T]]:
    """Group failures of any type, the largest group first. Each group keeps their order."""
    groups: dict[Cause, list[T]] = {}
    for failure in failures:
        groups.setdefault(cause(failure), []).append(failure)
    return dict(sorted(groups.items(), key=lambda group: -len(group[1])))
