"""The benchmark of uneven items has the items that its page describes, and runs."""

import pytest
from benchmarks import uneven


def test_the_longest_item_is_near_the_end_and_no_worker_has_much_to_spare():
    lengths = uneven.lengths_s(1)
    assert (len(lengths), lengths.index(max(lengths))) == (200, 195)
    assert uneven.least_s(lengths) == 6
    assert sum(lengths) / uneven.WORKER_COUNT > 5.5


@pytest.mark.process
def test_the_maps_give_the_lengths_in_order(monkeypatch):
    monkeypatch.setattr(uneven, "WORKER_COUNT", 2)
    lengths = uneven.lengths_s(0.001)
    figures = uneven.measure(lengths, ["map", uneven.WITH_PRIORITY], rounds=1)
    assert min(figures.values()) >= uneven.least_s(lengths)
