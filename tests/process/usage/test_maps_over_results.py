"""Maps over other results, on one host: each part lives as long as it is needed."""

import operator
import threading
import time
import tracemalloc

import numpy as np
import pytest
from helpers_gate import wait_at

from parallelz import ImpossibleDependency

pytestmark = pytest.mark.process


def load(number):
    if number < 0:
        raise ValueError("no such part")
    time.sleep(0.01)
    return np.full(150_000, float(number))


def test_each_part_is_freed_when_its_last_holder_is_gone(rc, lv):
    whole = lv.map_async(load, range(4))
    ids, parts = whole.msg_ids, whole.split()
    looked_up = rc.get_result(ids[2])
    whole.wait()
    rc.queue_status()  # the thread that receives results is done with them
    kept = parts[1]
    del parts
    assert [each in rc.results for each in ids] == [True] * 4
    del whole
    assert [each in rc.results for each in ids] == [False, True, True, False]
    assert (kept.get()[0], looked_up.get()[0]) == (1, 2)


def test_small_parts_in_slices_are_freed_too(rc, lv):
    parts = lv.map_async(np.full, [1000] * 300, range(300)).split()
    assert rc.wait(parts)
    rc.queue_status()  # the thread that receives results is done with them
    ids, kept = [part.msg_ids[0] for part in parts], parts[200]
    del parts
    assert [each for each in ids if each in rc.results] == kept.msg_ids
    assert kept.get()[0] == 200


@pytest.mark.parametrize("chunksize", [1, 2])
def test_consumers_run_before_further_producers(rc, lv, chunksize, tmp_path):
    def produce(number):
        if number >= chunksize:  # the next map looks at the first chunk
            wait_at(tmp_path / "gate")
        return load(number)

    parts = lv.map_async(produce, range(40), keep=True, chunksize=chunksize)
    means = lv.map_async(np.mean, parts)
    rc.queue_status()  # now the controller knows the consumers
    (tmp_path / "gate").touch()
    assert means.get() == list(range(40))
    assert sorted(means.started)[10] < max(parts.started)


@pytest.mark.parametrize(
    "way",
    [
        lambda lv, parts: lv.map_sync(np.mean, parts, chunksize=2),
        lambda lv, parts: lv.map_sync(np.mean, iter(parts.split())),
        lambda lv, parts: lv.map_sync(lambda pair: pair[1].mean(), enumerate(parts.split())),
        lambda lv, parts: list(lv.imap(np.mean, parts)),
        lambda lv, parts: list(lv.imap(np.mean, parts.split(), chunksize=2)),
        lambda lv, parts: list(lv.executor.map(np.mean, parts)),
        lambda lv, parts: lv.client[:].map_sync(np.mean, parts),
        lambda lv, parts: lv.parallel(block=True)(lambda some: [*map(np.mean, some)])(parts),
    ],
)
def test_any_map_takes_unfinished_results(lv, way):
    assert way(lv, lv.map_async(load, range(5), keep=True)) == list(range(5))


@pytest.mark.parametrize("count", [3, 9])
def test_items_of_a_chunked_map_are_passed_on_one_by_one(rc, lv, count):
    def parts():
        return lv.map_async(load, range(count), keep=True, chunksize=2)

    assert lv.map_sync(np.mean, parts()) == rc[:].map_sync(np.mean, parts()) == [*range(count)]
    assert list(lv.imap(np.mean, parts())) == [*range(count)]
    assert lv.reduce(np.add, parts())[0] == sum(range(count))
    assert lv.reduce(np.add, parts(), 1)[0] == 1 + sum(range(count))


def test_pool_takes_unfinished_results(rc, lv):
    with rc.pool() as pool:
        for way in (pool.map, pool.imap):
            assert list(way(np.mean, lv.map_async(load, range(3), keep=True))) == [0, 1, 2]


@pytest.mark.parametrize("chunksize", [1, 3])
def test_failed_part_fails_only_its_own_consumer(lv, chunksize):
    parts = lv.map_async(load, [0, -1, 2], keep=True)
    first, error, last = lv.map_sync(
        np.mean, parts, return_exceptions=True, chunksize=chunksize
    )
    assert (first, last) == (0, 2)
    assert isinstance(error, ValueError)
    assert isinstance(error, ImpossibleDependency)
    parts = lv.map_async(load, [0, -1], keep=True, return_exceptions=True)
    assert lv.map_sync(lambda part: isinstance(part, ValueError), parts) == [False, True]
    with pytest.raises(ValueError, match="no such part"):
        lv.reduce(np.add, lv.map_async(load, [*range(9), -1], keep=True))


def test_task_gets_a_part_as_the_program_has_changed_it(lv):
    parts = lv.map_async(lambda s: time.sleep(s) or [s], [0, 0.5], keep=True)
    next(iter(parts)).append("changed")
    assert lv.map_sync(list, parts) == [[0, "changed"], [0.5]]


@pytest.mark.parametrize("count", [1, 4, 23])
def test_reduce_keeps_the_order_of_results(lv, count):
    parts = lv.map_async(lambda n: [n], range(count), keep=True)
    assert lv.reduce(operator.add, parts, ["first"]) == ["first", *range(count)]


@pytest.mark.parametrize("count", [2, 9])
def test_reduce_of_results_can_be_changed_in_place(lv, count):
    total = lv.reduce(np.add, lv.map_async(load, range(count), keep=True))
    total /= count
    assert total[0] == (count - 1) / 2


def test_reduce_adds_results_to_the_initial_value_itself(lv):
    total = np.zeros(150_000)
    assert lv.reduce(operator.iadd, lv.map_async(load, range(3), keep=True), total) is total
    assert total[0] == 3


@pytest.mark.parametrize("block", [True, False])
def test_reduce_reads_an_iterator_in_parts(lv, monkeypatch, block):
    monkeypatch.setattr("parallelz.client.maps.reduction.WINDOW_BYTES", 1)
    result = lv.reduce(operator.add, ([n] for n in range(41)), ["first"], block=block)
    assert (result if block else result.get()) == ["first", *range(41)]


def test_a_lazy_map_that_is_passed_on_shows_its_output(rc, lv, monkeypatch, capsys):
    monkeypatch.setattr("parallelz.client.maps.imap.may_run_elsewhere", lambda _: True)
    for limit, items in enumerate(["abc", "def", "ghi"]):
        assert lv.map_sync(str, lv.imap(print, items, max_outstanding=limit)) == ["None"] * 3
    assert rc.wait(timeout=60)
    rc.queue_status()  # the thread that receives results is done with them
    shown = threading.Event()
    rc.connection.callbacks.call(shown.set)
    assert shown.wait(60)
    assert sorted(capsys.readouterr().out.split()[1::2]) == [*"abcdefghi"]


def test_a_blocking_map_does_not_hold_its_results_twice(lv):
    tracemalloc.start()
    try:
        values = lv.map_sync(bytes, [20_000] * 2000)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert values == [bytes(20_000)] * 2000
    assert peak_bytes < 1.8 * 20_000 * 2000
