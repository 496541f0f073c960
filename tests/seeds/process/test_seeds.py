"""With a seed, each item draws the same numbers however and wherever it runs."""

from __future__ import annotations

import copy
import os
import pickle
import random
import warnings
from functools import partial

import numpy as np
import psutil
import pytest
from helpers_gate import wait_at

import parallelz
from parallelz import Client, Cluster
from parallelz.seeds.seed_sequence import child_of
from parallelz.seeds.seeding import end_streams, seeded
from parallelz.seeds.streams import Streams

pytestmark = [pytest.mark.process]

COUNT = 7
ITEMS = range(COUNT)


def make_draw():
    def draw(*_):
        return parallelz.rng().random(), random.random(), np.random.normal()

    return draw


def call_here(function, index):
    try:
        return seeded(function, 1)(index)
    finally:
        end_streams()


draw = make_draw()  # by value, because engines cannot import the tests
EXPECTED = [call_here(draw, index) for index in ITEMS]


def test_streams_are_the_children_of_a_seed_sequence():
    children = np.random.SeedSequence(1).spawn(COUNT)
    assert [each[0] for each in EXPECTED] == [
        np.random.default_rng(k).random() for k in children
    ]
    assert len({number for each in EXPECTED for number in each}) == 3 * COUNT
    assert len(set(call_here(lambda: (random.random(), np.random.random()), 0))) == 2


@pytest.mark.parametrize("seed", [0, 1, 2**32, 2**127, 2**200, (1, 2), (0, 2**40, 3, 4, 5)])
def test_children_are_those_of_numpy(seed):
    for index in (0, 255, 256, 99_999, 2**32 - 1, 2**32):
        ours = np.random.default_rng(child_of(seed, index))
        theirs = np.random.default_rng(np.random.SeedSequence(seed, spawn_key=[index]))
        assert ours.random() == theirs.random()
        assert ours.spawn(2)[1].random() == theirs.spawn(2)[1].random()
        copy = pickle.loads(pickle.dumps(ours))
        assert copy.spawn(1)[0].random() == theirs.spawn(1)[0].random()
        assert copy.bit_generator.seed_seq.entropy == ours.bit_generator.seed_seq.entropy


def test_a_release_does_not_change_the_numbers():
    assert EXPECTED[0] == pytest.approx(
        (0.6990345474368357, 0.006728862673843539, -0.6851868744812937), abs=1e-12
    )


@pytest.mark.parametrize("chunksize", [None, 2, 3, 100])
@pytest.mark.parametrize("items", [range, lambda n: iter("x" * n), lambda n: np.ones((n, 2))])
def test_maps_agree(lv, dv, items, chunksize):
    assert lv.map_sync(draw, items(COUNT), seed=1, chunksize=chunksize) == EXPECTED
    assert dv.map_sync(draw, items(COUNT), seed=1) == EXPECTED
    for view in (lv, dv):
        assert list(view.imap(draw, items(COUNT), seed=1, chunksize=chunksize)) == EXPECTED
        executor = view.with_flags(seed=1).executor
        assert list(executor.map(draw, items(COUNT), chunksize=chunksize or 1)) == EXPECTED


def test_other_ways_to_map_agree(rc, lv, dv):
    for view in (lv, dv, rc[0]):
        assert view.map_sync(draw, ITEMS, ITEMS, seed=1, bound=True) == EXPECTED
        assert view.map_sync(partial(draw, 1), ITEMS, seed=1, max_outstanding=2) == EXPECTED
        assert view.map_sync(draw, ITEMS, seed=1, return_exceptions=True) == EXPECTED
        assert view.parallel(block=True, seed=1)(draw).map(ITEMS) == EXPECTED
        on_parts = view.parallel(block=True, seed=1)(lambda part: [draw() for _ in part])
        assert on_parts(ITEMS) == EXPECTED
        some = view.with_flags(seed=Streams(1, [5, 2, 3]))
        assert some.map_sync(draw, "abc") == [EXPECTED[5], EXPECTED[2], EXPECTED[3]]
    shared = [[number] for number in ITEMS]  # the function and its arguments overlap
    assert lv.map_sync(lambda x: x in shared and draw(), shared, seed=1) == EXPECTED
    assert lv.map_sync(draw, ITEMS, seed=(1, 2)) != EXPECTED


def test_calls_are_counted_since_the_seed_was_set(rc, lv):
    for view in (lv, rc[1]):
        view.seed = 1
        first = view.apply_sync(draw)
        view.execute("pass", block=True)
        view.map_sync(draw, ITEMS)
        with view.temp_flags(seed=5):
            view.apply_sync(draw)
        second = view.with_flags(label="x").apply_sync(draw, [1])
        assert [first, second, view.executor.submit(draw).result()] == EXPECTED[:3]
        view.seed = view.seed
        assert view.apply_sync(draw) == first
        remote = view.remote(block=True, seed=1)(draw)
        assert [remote(), remote()] == EXPECTED[:2]
    results = lv.with_flags(seed=1).submit_graph({"a": ["b"], "b": []}, {"a": draw, "b": draw})
    assert [results["a"].get(), results["b"].get()] == EXPECTED[:2]


def test_engines_of_a_direct_call_draw_different_numbers(dv):
    first, second = dv.with_flags(seed=1).apply_sync(draw)
    assert first == EXPECTED[0]
    assert second not in EXPECTED
    assert dv.with_flags(seed=1).apply_sync(draw) == [first, second]


def test_retries_and_resubmissions_agree(rc, lv, tmp_path):
    def fail_once(number):
        numbers, mark = draw(), tmp_path / str(number)
        if not mark.exists():
            mark.touch()
            raise OSError
        return numbers

    result = lv.with_flags(retries=1).map_async(fail_once, ITEMS, seed=1, tags={"run": 2})
    assert result.get() == EXPECTED
    assert rc.resubmit(result.msg_ids[::-1]).get() == EXPECTED[::-1]
    found = rc.db_query({"tags.seed": 1, "tags.run": 2}, keys=["msg_id"])
    assert {each["msg_id"] for each in found} >= set(result.msg_ids)


def test_tasks_without_a_seed_draw_fresh_numbers_afterwards(rc, dv):
    drawn = []
    for _ in range(2):
        for engine in (rc[0], rc[1]):
            with pytest.raises(ZeroDivisionError):
                engine.with_flags(seed=1).apply_sync(lambda: 1 / 0)
        drawn += dv.apply_sync(draw)
    assert len({number for each in drawn for number in each}) == 12


def test_seeded_and_other_calls_may_share_a_batch(lv):
    plain = lv.with_flags(tags={"seed": 1})
    views = [plain.with_flags(seed=Streams(1, [0] * 100)), plain] * 100
    drawn = [result.get() for result in [view.apply_async(draw) for view in views]]
    assert set(drawn[::2]) == {EXPECTED[0]}
    assert len({number for each in drawn[1::2] for number in each}) == 300


def test_a_waiting_task_keeps_its_stream(rc):
    def nest():
        before = draw()
        with Client() as inner:
            view = inner.load_balanced_view([0])  # its own engine
            drawn = [view.apply_sync(draw), *view.map_sync(draw, [0], seed=1)]
        return [before, draw()], drawn

    own, drawn = rc.load_balanced_view([0]).with_flags(seed=1).apply_sync(nest)
    assert own == call_here(lambda: [draw(), draw()], 0)
    assert drawn[1] == EXPECTED[0]
    assert set(drawn[0]).isdisjoint(own[1])


@pytest.mark.parametrize("seed", [-1, 1.5, "1", True, (), (1, None), [2**99] * 50])
def test_bad_seeds_are_refused(lv, seed):
    with pytest.raises((TypeError, ValueError), match="seed"):
        lv.map(draw, ITEMS, seed=seed)


def test_the_history_has_any_seed_and_loses_no_tag(lv):
    assert lv.map_async(draw, [0], seed=2**127).metadata[0].tags == {"seed": str(2**127)}
    with pytest.raises(ValueError, match="Give your tag another name"):
        lv.map(draw, ITEMS, seed=1, tags={"seed": 2})


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:the controller has not answered")
def test_a_restart_of_the_controller_changes_nothing(tmp_path):
    gate, cluster = tmp_path / "gate", Cluster(n=1, profile_dir=tmp_path / "profile")
    with cluster as rc:
        result = rc.view().map_async(lambda _: wait_at(gate) or draw(), ITEMS, seed=1)
        rc.hub_history()
        psutil.Process(cluster.controller.pid).kill()
        gate.touch()
        assert result.get(60) == EXPECTED


def script(source):
    names = {"__name__": "__main__", "np": np, "random": random, "parallelz": parallelz}
    exec(source, names)
    return names["f"]


@pytest.mark.parametrize(
    ("source", "item"),
    [
        ("def f(deck): random.shuffle(deck); return deck", [*range(20)]),
        ("def f(row): row['x'] += random.random(); return row", {"x": 0}),
        ("DECK = [*range(20)]\ndef f(_): random.shuffle(DECK); return DECK", 0),
        ("D = {'a': [*range(20)]}\ndef f(_): np.random.shuffle(D['a']); return D", 0),
        ("def f(_, deck=[*range(20)]): random.shuffle(deck); return deck.pop()", 0),
    ],
)
def test_no_item_sees_what_another_has_shuffled(lv, dv, source, item):
    function, items = script(source), [item] * COUNT
    expected = [call_here(partial(script(source), copy.deepcopy(item)), i) for i in ITEMS]
    assert dv.map_sync(function, items, seed=1) == expected
    for chunksize in (1, COUNT):
        assert lv.map_sync(function, items, seed=1, chunksize=chunksize) == expected


def test_the_order_in_which_the_client_has_a_set_does_not_count(lv):
    words = [f"word {number}" for number in range(30)]  # a longer literal is no constant
    source = (
        "ALL = {0}\nFIXED = frozenset(ALL)\ndef f(a, b): return [*ALL, *FIXED, *a, *b, *{0}]"
    )
    found = []
    for order in (words, words[::-1]):
        function = script(source.format("{" + repr(order)[1:-1] + "}"))
        found += lv.map_sync(function, [{*order}] * 9, [frozenset(order)] * 9, seed=1)
    assert all(each == found[0] for each in found)
    assert lv.apply_sync(os.getenv, "PYTHONHASHSEED")


@pytest.mark.parametrize(
    "made", ["np.random.default_rng()", "np.random.RandomState()", "random.Random()"]
)
@pytest.mark.usefixtures("notices_are_warnings")
def test_a_generator_without_a_seed_gives_one_warning(rc, made):
    with Client(rc.connection.origin) as client, warnings.catch_warnings(record=True) as given:
        warnings.simplefilter("always")
        run = partial(client.load_balanced_view().map_sync, seed=1)
        run(script(f"def f(x): import copy; copy.deepcopy({made[:-1]}x))"), ITEMS)
        client[:].apply_sync(script(f"def f(): {made}"))
        restoring = "np.random.RandomState().set_state(np.random.get_state())"
        run(script(f"def f(x): {restoring}"), ITEMS)
        assert not given
        run(script(f"def f(x):\n    {made}"), ITEMS)
    (warning,) = given
    assert "without a seed (in f, line 2)" in str(warning.message)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("library", "source"),
    [
        ("numba", "return numba.njit(lambda: (np.random.random(), random.random()))()"),
        ("polars", "return (*polars.Series(range(10**4)).sample(3),)"),
    ],
)
def test_compiled_libraries_are_seeded_even_if_the_task_imports_them(lv, library, source):
    pytest.importorskip(library)
    function = script(f"def f(_):\n    import {library}\n    {source}")
    first, second = (lv.map_sync(function, range(2), seed=1) for _ in range(2))
    assert first == second
    assert len({*first, *lv.map_sync(function, range(2))}) == 4
