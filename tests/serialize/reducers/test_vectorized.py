"""A call leaves a ufunc in a `numpy.vectorize`. That changes neither its pickle nor its key."""

from __future__ import annotations

import math

import numpy as np

from parallelz.serialize.payload import dump, load
from parallelz.serialize.reducers.decorated import reduce_vectorized


def test_it_can_be_sent_after_a_call() -> None:
    root = np.vectorize(math.sqrt, otypes=["f4"])
    root.unit = "m"
    before = dump(root)
    assert root(4) == 2
    after = dump(root)
    assert after.data == before.data

    arrived = load(after.data, after.buffers)
    assert arrived([9, 16]).tolist() == [3, 4]
    assert (arrived([9]).dtype, arrived.unit) == ("f4", "m")


def test_it_reduces_as_usual_before_a_call() -> None:
    """Otherwise the results that earlier releases have cached would be lost."""
    root = np.vectorize(math.sqrt, otypes=[float])
    assert reduce_vectorized(root) == root.__reduce_ex__(5)
