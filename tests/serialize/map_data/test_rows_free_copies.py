"""A copy that refers to itself is freed before the next one is made."""

import gc
import weakref

import pytest

from parallelz.serialize.map_data.rows import Rows, RowSource
from parallelz.serialize.map_data.shared_values import SharedPickles, SharedValue
from parallelz.serialize.payload import PLAIN


class Graph:
    def __init__(self):
        self.view, self.edges = self, [[k] for k in range(20_000)]


@pytest.mark.parametrize("is_enabled", [True, False])
def test_the_last_copy_is_collected_unless_the_collector_is_disabled(is_enabled):
    shared = SharedPickles()
    shared.add(Graph(), 0)
    rows = Rows(RowSource(copies=True), shared.joined())
    thresholds = gc.get_threshold()
    gc.set_threshold(10**9)  # so that only we collect
    if not is_enabled:
        gc.disable()
    try:
        copies = [weakref.ref(rows.arguments(PLAIN, (SharedValue(0),))[0]) for _ in range(3)]
        assert [each() is None for each in copies[:2]] == [is_enabled] * 2
    finally:
        gc.enable()
        gc.set_threshold(*thresholds)
