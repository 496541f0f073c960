"""When the time for copies is worth a notice."""

from types import SimpleNamespace

import pytest

from parallelz.serialize.map_data import copy_time


@pytest.mark.parametrize(
    ("copies_s", "work_s", "shares"),
    [([3] * 9, 1, [0.75]), ([1] * 99, 2, []), ([1] * 3, 0, []), ([60, 0, 0], 1, [])],
    ids=["slow copies", "mostly computes", "little is lost", "the first one imports"],
)
def test_the_share_is_reported_once(monkeypatch, copies_s, work_s, shares):
    now_s, reported, meter = 0, [], copy_time.CopyTime()
    monkeypatch.setattr(copy_time, "time", SimpleNamespace(perf_counter=lambda: now_s))
    for copy_s in copies_s:
        now_s += work_s + copy_s
        reported.append(meter.add(now_s - copy_s))
    assert [*filter(None, reported)] == shares
