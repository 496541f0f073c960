"""Notices large data that travels with each item of a map, although the items share it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from parallelz.options.values import size_text
from parallelz.serialize.by_value.captured import Survey
from parallelz.serialize.map_data.copying import Row
from parallelz.serialize.map_data.records import FieldReader
from parallelz.serialize.mutable_members import Members, by_id
from parallelz.serialize.payload import PLAIN, arguments_in

BYTES_MAX = 256 * 1024 * 1024
"""A map tells its user if its items repeat more than this."""

SAMPLE_COUNT_MAX = 16


def sample_count(count: int) -> int:
    """Return how many of a map's `count` items to sample when looking for repeated data."""
    return min(count, SAMPLE_COUNT_MAX, max(count // 8, 3))


def repeated_bytes(rows: Sequence[Row]) -> int:
    """Estimate how many bytes of the same data are pickled again with each row of a map.

    For example, each item may be a node that refers to one large graph. Return 0 unless the
    repeated data is most of a row. A value that several rows have as an argument, or in a field
    of one, does not count, because the client sends a large one only once.
    """
    arguments = [*map(_values_in, rows)]
    counts = Counter(key for each in arguments for key in each)
    apart = [k for each in arguments for key, k in each.items() if counts[key] > 1]
    if not (added := _added_bytes([apart, *rows])[2:]):
        return 0
    least = min(added)
    whole = _added_bytes([apart, rows[added.index(least) + 1]])[1]
    return whole - least if whole > 3 * least else 0


def _values_in(row: Row) -> Members:
    arguments, reader = [*arguments_in((PLAIN, row, {}))], FieldReader()
    held = [k for each in arguments for k in reader.held_by(each, lambda _: False)]
    return by_id([*arguments, *held])


def _added_bytes(values: Sequence[object]) -> list[int]:
    """Pickle the values one after another with one memo; return the bytes that each adds.

    An object that an earlier value contains is not counted again. So a value that adds much
    less than its own size shares most of its data with the earlier ones.
    """
    survey, found = Survey(), []
    for value in values:
        before = survey.size.nbytes
        survey.code_in(value)
        found.append(survey.size.nbytes - before)
    return found


def notice_of(nbytes: int, count: int, *, copies: bool) -> str:
    """Return a notice that each of a map's `count` items repeats `nbytes` of shared data.

    Return "" if the total is small.
    """
    if nbytes * count <= BYTES_MAX:
        return ""
    remedy = "pass copy=False, or make it" if copies else "make it"
    return (
        f"The items of this map share {size_text(nbytes)} of data in a way that needs a copy"
        f" for each of them, {size_text(nbytes * count)} in all. If the tasks only read that"
        f" data, {remedy} a global variable that the items do not hold.\n"
    )
