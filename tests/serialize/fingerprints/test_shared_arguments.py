"""Reading a shared argument only once changes neither keys nor what they depend on."""

from pathlib import Path

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from parallelz.serialize.fingerprints.calls import CallKeys
from parallelz.serialize.mutable_members import by_id
from parallelz.serialize.payload import PLAIN

PART = ["a.csv", np.arange(3)]
WHOLE = {"part": PART, "again": PART, "path": Path("b.csv"), "large": np.ones(5000), "f": len}
WHOLE["itself"] = WHOLE
values = st.sampled_from([1, "c.csv", PART, WHOLE, (PART, b"x"), [[]], {2, 3}, [object()]])


def keys_of(rows, shared):
    keys = CallKeys(max, lambda _: None, {})
    keys.read_once(by_id(shared))
    return [
        (key, set(each.texts).union(*each.shared_texts), [*each.paths], each.unique)
        for key, each in (keys.key_of((PLAIN, (*row,), {})) for row in rows)
    ]


@given(st.lists(st.lists(values, max_size=4), max_size=5), st.lists(values))
def test_keys_are_the_same(rows, shared):
    assert keys_of(rows, shared) == keys_of(rows, [])
