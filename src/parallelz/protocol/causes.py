"""Groups failed tasks by their cause, in the same way in every view and error message."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from parallelz.safe_strings import without_numbers

MESSAGE_LENGTH_MAX = 300

_FILE = re.compile(r"""(?<![\w/])(?:~|\.{1,2})?/[^\s'"]+|(['"])[^'"]*\.[A-Za-z]\w{0,4}\1""")


class Cause(NamedTuple):
    """The key by which failed tasks are grouped, so that users see each kind of failure once.

    It is the function's name, the class of the exception, and the message without the parts
    that vary between tasks.
    """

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
    """Return the key by which a failed task is grouped, given its record in the history."""
    error = record["ename"] or record["status"]
    return cause_of(str(record["name"] or "?"), str(error), str(record["evalue"] or ""))


def group_failures[T](
    failures: Iterable[T], cause: Callable[[T], Cause]
) -> dict[Cause, list[T]]:
    """Group failed tasks by their cause, so that a report shows each kind of failure once.

    The largest group comes first, and each group keeps the order of its failures.
    """
    groups: dict[Cause, list[T]] = {}
    for failure in failures:
        groups.setdefault(cause(failure), []).append(failure)
    return dict(sorted(groups.items(), key=lambda group: -len(group[1])))
