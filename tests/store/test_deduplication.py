"""Pickles are restored exactly, and what they share is stored about once."""

from __future__ import annotations

import pickle
import random

import pytest

from parallelz.store.deduplication import Deduplicator, restored

RANDOM = random.Random(0)
SHARED = {
    "text": RANDOM.randbytes(600_000).hex(),
    "floats": [RANDOM.random() for _ in range(20_000)],
    "rows": {f"row {n}": {"n": n} for n in range(10_000)},
    "zeros": bytes(200_000),
}


@pytest.mark.parametrize("kind", SHARED)
def test_an_object_is_found_at_any_offset(kind):
    pickles = [pickle.dumps(("x" * n * 7, [SHARED[kind]], n)) for n in range(12)]
    store = Deduplicator()
    added = [store.add_pickle(memoryview(each)) for each in pickles]
    assert [bytes(restored(each, store.blobs.__getitem__)) for each in added] == pickles
    assert sum(map(len, store.blobs)) < 2 * len(pickles[0])
    assert max(map(len, added)) < 30


def test_equal_buffers_are_one_blob():
    store, buffers = Deduplicator(), [b"one", b"", b"two", b"one"]
    added = [store.add_buffer(memoryview(each)) for each in buffers]
    assert [restored(each, store.blobs.__getitem__) for each in added] == buffers
    assert store.blobs == buffers[:3]
