"""After two items, the rest of a slice may be pickled in one pass, with the same outcome."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest

from parallelz.client.wire.outgoing.slicing import Slicer
from parallelz.serialize import payload
from parallelz.serialize.item_pickler import ItemPickler


def sliced(rows, watched=()):
    """Return the arguments as an engine gets them, or None if they cannot be in a slice."""
    joint = SimpleNamespace(comparison=None, ids={*map(id, watched)}, shares=lambda _: True)
    slicer = Slicer(((payload.PLAIN, row, {}) for row in rows), lambda _: None, joint, list)
    assert slicer.read()
    items = slicer.pickled()
    return items and [payload.load(each)[1] for each in items]


def seen(value):
    return (
        repr(value),
        type(value),
        getattr(value, "dtype", None),
        np.array(value).flags.fnc,
    )


def arrays():
    return [np.full(2, float(k)) for k in range(6)]


def test_only_two_arrays_are_pickled_one_by_one(monkeypatch):
    dumped, dump = [], ItemPickler.dump
    monkeypatch.setattr(ItemPickler, "dump", lambda *args: dumped.append(1) or dump(*args))
    values = arrays()
    assert [seen(k) for (k,) in sliced(zip(values))] == [*map(seen, values)]
    assert len(dumped) == 2


@pytest.mark.parametrize(
    "odd",
    [
        np.arange(6)[::2],
        np.ones((2, 3), order="F"),
        np.ones(2, ">f8"),
        np.array(["a"]),
        np.float32(-0.0),
        None,
    ],
)
def test_a_later_item_of_another_kind_stays_as_it_is(odd):
    values = [*arrays(), odd, *arrays()]
    assert [seen(k) for (k,) in sliced(zip(values))] == [*map(seen, values)]


def test_an_array_that_a_later_call_has_twice_stays_one():
    left, right = arrays(), arrays()
    right[4] = left[4]
    are_same = [one is other for one, other in sliced(zip(left, right, strict=True))]
    assert are_same == [False, False, False, False, True, False]


def test_a_later_item_that_the_function_holds_is_noticed():
    values = arrays()
    assert sliced(zip(values), watched=[values[4]]) is None
