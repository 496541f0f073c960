"""Tells which items of its input a lazy map may read early, and how many.

The loop over the results may be feeding that input, which would end too soon or block if it
were read early. So the map reads only *spare* items early, which are known to exist already.
"""

from __future__ import annotations

import io
import itertools
import operator
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from parallelz.items.arguments import length_of
from parallelz.serialize.lazy_input.growing import parts_of
from parallelz.serialize.lazy_input.passive import are_passive
from parallelz.system.files.lines_ahead import count_lines_ahead

AHEAD_PER_WORKER = 4  # tasks: one is running, the others are on their way

STEP_MAX = 64
"""How many quick tasks are submitted together at most, so that they share a round trip."""

STEP_S = 0.064
STEP_BYTES = 1024 * 1024
"""The limits on the running time and the results of tasks that are submitted together."""

WAITING_BYTES_MAX, WAITING_PER_WORKER_MAX = 64 * 1024 * 1024, 1000
"""The limits on the results that wait behind a slow item."""

UNFINISHED_PER_WORKER = 2  # behind a slow item: one runs, and the next is on its way

_FILES = (io.TextIOWrapper, io.BufferedReader)
_NEVER_FED = (
    itertools.count,
    itertools.repeat,
    itertools.product,
    itertools.permutations,
    itertools.combinations,
    itertools.combinations_with_replacement,
)
_RANGES = (range, type(iter(range(0))))


def spare_count(sequences: Sequence[Iterable[object]], read_count: int) -> int:
    """Return how many more items may be read early, after `read_count` have been read.

    >>> spare_count(["abc", itertools.count()], 1), spare_count([(k for k in "abc")], 1)
    (2, 0)
    """
    return min(_left_in(each, read_count) for each in sequences)


def is_fixed(source: Any) -> bool:  # noqa: ANN401 - any iterable
    """Return whether an input reads only files, ranges, counters or combinations.

    ``enumerate(rows)`` does not count, because the loop may edit a later row.
    """
    if parts := parts_of(source):
        return all(map(is_fixed, parts))
    return type(source) in (*_FILES, *_NEVER_FED, *_RANGES)


def is_steady(sequences: Iterable[Iterable[object]]) -> bool:
    """Return whether reading on is certain to change none of the items that were read."""
    return are_passive(each for each in sequences if type(each) not in _FILES)


def _left_in(source: Any, read_count: int) -> int:  # noqa: ANN401 - any iterable
    if (length := length_of(source)) is not None:
        return length - read_count
    if (parts := parts_of(source)) and is_fixed(source):
        return spare_count(parts, read_count) // len(parts)  # as in ``zip(lines, lines)``
    if type(source) in _FILES:
        return count_lines_ahead(source)
    if not isinstance(source, Iterator):
        return 0
    return operator.length_hint(source, sys.maxsize if type(source) in _NEVER_FED else 0)
