"""Shares one copy of a global value per engine among the tasks of a map over its items.

A joint call (`object_graph`) gets a private copy of the globals that its arguments overlap,
which takes quadratic time in such a map. But most tasks only read them. So an engine *lends*
one copy to task after task, and goes back to a copy per task once it detects a modification.

It compares the arguments before and after each task, so these always arrive as they were sent.
It compares the rest at doubling intervals; as with any global value, a task may see what an
earlier one has left there in between.
"""

from __future__ import annotations

import itertools
import operator
import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from parallelz.ids import Digest
from parallelz.serialize import payload
from parallelz.serialize.by_value.captured import Survey
from parallelz.serialize.by_value.digests import Hasher
from parallelz.serialize.by_value.pickler import DataPickler
from parallelz.serialize.mutable_members import Members, overlap
from parallelz.serialize.namespace.injected import current_injected_globals
from parallelz.serialize.payload import JOINT, Call, Payload
from parallelz.serialize.reducers.table import made_by
from parallelz.system.signals.signal_errors import has_dumped

RATIO_MIN = 16
"""A loan pays off for this many tasks, if it has this many times the members of each."""


class Offer:
    """Pickles a map's calls as references into one copy of the function's data.

    The function and that data are pickled once. `members` are the mutable objects to which
    calls may refer, by id.

    Parameters
    ----------
    part
        Arrives as a function that loads a copy of ``(function, list(members.values()))``.
    reached
        All members of the function.
    """

    def __init__(self, part: object, members: Members, reached: Members) -> None:
        self._key = (os.urandom(8), part)
        self._members = members
        self._numbers = dict(zip(members, itertools.count()))
        self._others = {key: reached[key] for key in reached.keys() - members.keys()}

    def dump(self, call: Call) -> Payload | None:
        """Pickle a call whose arguments refer to the shared data by number, or return None.

        None means that the call must be pickled in the usual way: it uses none or too much of
        that data, uses other data of the function, is large, or contains by-value code.
        """
        survey = Survey()
        survey.code_in(call)
        members = survey.members()
        common = sorted(members.keys() & self._numbers.keys(), key=self._numbers.__getitem__)
        is_small = survey.is_complete and 0 < len(common) * RATIO_MIN <= len(self._members)
        if not is_small or overlap(self._others, members):
            return None
        numbers = [self._numbers[key] for key in common]
        link = partial(made_by, operator.getitem, made_by(_borrow, *self._key, numbers))
        links = [(self._members[key], link(place)) for place, key in enumerate(common, 1)]
        pickled = payload.dump((JOINT, (*call, link(0)), {}), links=links)
        has_code = any(mark in pickled.data for mark in payload.by_value_markers())
        return None if pickled.buffers or has_code else pickled


# -- on the engine ------------------------------------------------------------------------


class _Loan:
    """An engine's copy of a function and its data, which task after task gets to use.

    A second copy, which no task gets, shows whether a task has changed the first.
    """

    def __init__(self, load: Callable[[], Any]) -> None:
        self._originals = load()[1]
        with current_injected_globals().collecting() as self._globals:
            self._function, self._members = load()
        self._digest = _digest_of(self._members)
        self._count = 0
        self._latest: tuple[list[object], Digest | None] = ([], _digest_of([]))

    def lend(self, numbers: Sequence[int]) -> list[object] | None:
        """Return the function and the shared objects with these indices, as one list.

        Return None if an earlier task is found to have changed the data; each further task then
        needs a copy of its own.
        """
        lent = [self._members[number] for number in numbers]
        expected = [self._latest, (lent, _digest_of([self._originals[n] for n in numbers]))]
        if self._count.bit_count() == 1:
            expected.append((self._members, self._digest))
        if any(digest is None or _digest_of(each) != digest for each, digest in expected):
            return None
        self._count += 1
        self._latest = expected[1]
        current_injected_globals().take(self._globals)
        return [self._function, *lent]


def _borrow(key: bytes, load: Callable[[], Any], numbers: Sequence[int]) -> list[object]:
    # Only that of the latest map is kept. None: its tasks change their data.
    loans: dict[bytes, _Loan | None] = current_injected_globals().loans
    if key not in loans:
        loans.clear()
        loans[key] = _Loan(load)
    if (loan := loans[key]) is not None and (lent := loan.lend(numbers)) is not None:
        return lent
    loans[key] = None
    function, members = load()
    return [function, *(members[number] for number in numbers)]


def _digest_of(members: list[object]) -> Digest | None:
    """Return a digest by which two unpickled copies of these objects can be compared.

    By-value functions are left out, because each copy has its own. Return None if pickling
    fails.
    """
    hasher = Hasher()
    is_read = has_dumped(DataPickler(hasher, hasher.add_buffer), members)
    return hasher.digest() if is_read else None
