"""Which calls a grid stands for, and which grids are refused."""

import datetime
import functools
import itertools
from pathlib import Path

import numpy as np
import pytest

import parallelz
from parallelz import UsageWarning
from parallelz.sweeps import grid as grid_module

sweep = functools.partial(parallelz.sweep, context="threads", progress=False)


def never(rate, rep=0):
    raise AssertionError("a cell has run")


def draw(rate, rep=0):
    return parallelz.rng().random()


def results(rows):
    return [row["result"] for row in rows]


def test_the_last_axis_changes_fastest():
    grid = {"c": iter("xy"), "a": range(3), "b": {1: 2, 3: 4}.keys()}
    rows = sweep(lambda a, b, c: (c, a, b), grid)
    assert results(rows) == [*itertools.product("xy", range(3), [1, 3])]
    assert all([*row] == ["c", "a", "b", "result"] for row in rows)
    assert sweep(never, []) == []


def test_the_function_gets_exact_values_of_python():
    values = [np.float64(0.1) + 0.2, np.True_, [np.int8(2)], {"k": np.str_("v")}, Path("a")]
    rows = sweep(lambda x: repr(x), {"x": values}, seed=1)
    assert results(rows) == [*map(repr, [0.1 + 0.2, True, [2], {"k": "v"}, Path("a")])]
    assert [row["x"] for row in rows] == [0.1 + 0.2, True, (2,), {"k": "v"}, "a"]


def test_an_axis_that_is_a_dict_names_any_objects():
    grid = {"rate": {"small": np.zeros(2), "here": Path.cwd()}}
    rows = sweep(lambda rate: type(rate), grid, seed=1)
    assert [[*row.values()] for row in rows] == [["small", np.ndarray], ["here", type(Path())]]
    assert sweep(draw, grid, seed=1) == sweep(draw, {"rate": [*grid["rate"]]}, seed=1)


def test_further_keywords_arrive_in_the_order_of_the_grid():
    rows = sweep(lambda m, **rest: [*rest], {"z": [1], "m": [1], "a": [1]})
    assert results(rows) == [["z", "a"]]


def test_cells_may_lack_an_axis_and_replace_a_constant():
    def f(scale, a, b=2, c=(), d=0):
        return scale, a, b, c, d

    cells = [{"a": 1}, {"a": 1, "b": 2.0, "c": [3]}, {"d": 0, "a": 2}]
    rows = sweep(functools.partial(f, 9, d=5), cells)
    assert repr(results(rows)) == "[(9, 1, 2, (), 5), (9, 1, 2.0, [3], 5), (9, 2, 2, (), 0)]"
    assert [*rows[0].values()][:4] == [1, 2, None, 5]


def test_a_default_is_passed_through_a_decorator():
    @functools.wraps(never)
    def decorated(**cell):
        return {"rep": 9, **cell}["rep"]

    assert results(sweep(decorated, {"rate": [1], "rep": [0]})) == [0]


@pytest.mark.parametrize(
    ("grid", "text"),
    [
        ({"rat": [1]}, "unexpected keyword argument 'rat'"),
        ({"rep": [1]}, "missing a required .*'rate'"),
        ([{"rate": 1}, {"rep": 1}], "a cell with rep: missing"),
        ({"rate": "low"}, "'rate' must be a list of values, not 'low'"),
        ({"rate": 0.5}, r"partial\(f, rate="),
        ({"rate": np.array(0.5)}, "'rate' must be a list"),
        ({"rate": iter(())}, "'rate' has no values. A generator"),
        ({"rate": {1, 2}}, "'rate' is a set"),
        ({"rate": [1, 2, 1.0]}, "twice: rate=1 and rate=1.0"),
        ({"rate": [0.3, 0.1 + 0.2]}, "rate=0.3 and rate=0.30000000000000004"),
        ({"rate": {(1, 2): 0, (1.0, True + 1 + 1e-14): 1}}, "a value twice"),
        ([{"rate": 1, "rep": 0}, {"rep": 0, "rate": 1}], r"twice: \(rate=1, rep=0\) and"),
        ({"rate": [(1, np.nan)]}, r"rate=\(1, nan\) .* Use None"),
        ({"rate": [float("nan")]}, "rate=nan"),
        *(
            ({"rate": [value]}, "rate=.* Name the objects")
            for value in (lambda: 0, np.ones(1), 1j, datetime.timedelta(1), {1: 2}, [].copy)
        ),
        ({"rate": [("x", Path.cwd())]}, "rate=.* an absolute path"),
        ({"rate": [1], "result": [1]}, "own column 'result'"),
        ({"rate": [1], 3: [1]}, "must be a string, not 3"),
        ({}, "no axes"),
        ([1, 2], "has the item 1"),
        (None, "not None"),
        (
            {"rate": range(10**4), "rep": range(10**30)},
            "10,000,000 cells; its longest .* 'rep'",
        ),
        ({"rate": itertools.count(), "rep": range(10**6)}, "more than 10,000,000 cells"),
    ],
)
def test_a_bad_grid_is_refused_before_any_cell_runs(grid, text):
    with pytest.raises((TypeError, ValueError), match=text):
        sweep(never, grid, seed=1)


def test_endless_cells_are_refused(monkeypatch):
    monkeypatch.setattr(grid_module, "CELL_COUNT_MAX", 10)
    with pytest.raises(ValueError, match="more than 10 cells"):
        sweep(never, ({"rate": rate} for rate in itertools.count()))


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"seed_ignores": ["rate"]}, "needs a seed"),
        ({"seed": 1, "seed_ignores": "rate"}, "must be a list"),
        ({"seed": 1, "seed_ignores": ["rat"]}, "has 'rat', but the axes of the grid are rate"),
        (
            {"seed_ignore": ["rate"]},
            r"^sweep\(\) got .*'seed_ignore'. Did you mean seed_ignores",
        ),
        ({"seed": -1}, "seed must be"),
        ({"compute": False}, "compute=False needs a cache"),
        ({"compute": "no"}, "True or False"),
        ({"accept": "0123456789"}, "accept needs a cache"),
        ({"accept": True, "cache": True}, "cannot hide your next edit"),
        ({"accept": "text/plain", "cache": True}, "needs the word for one edit"),
    ],
)
def test_bad_options_are_refused(options, text):
    with pytest.raises((TypeError, ValueError), match=text):
        sweep(never, {"rate": [1]}, **options)


def test_an_option_that_was_meant_for_the_function_is_pointed_out(tmp_path):
    def fetch(rate, compute=True, accept=""):
        return rate

    plain_map = functools.partial(parallelz.map, **sweep.keywords)
    for run, items in (sweep, {"rate": [1]}), (plain_map, [1]):
        with pytest.warns(UsageWarning, match="accept= is an option of the map") as got:
            run(fetch, items, cache=tmp_path, accept="0123456789")
        assert len(got) == 1
        for compute in True, False, "mean":
            with pytest.raises(TypeError, match="compute= is an option of the map"):
                run(fetch, items, cache=tmp_path, compute=compute)
        assert run(functools.partial(fetch, compute=False), items, compute=True)


def test_cells_that_differ_only_in_ignored_axes_draw_alike():
    grid = {"rate": [Path.cwd(), 2], "rep": range(2)}
    plain = results(sweep(lambda rep: draw(0), {"rep": range(2)}, seed=1))
    assert results(sweep(draw, grid, seed=1, seed_ignores=["rate"])) == plain * 2
    assert len({*results(sweep(draw, grid, seed=1, seed_ignores=[*grid]))}) == 1


def test_a_sweep_in_a_seeded_task_seeds_its_cells_by_value():
    def task(rates):
        return {row["rate"]: row["result"] for row in sweep(draw, {"rate": rates})}

    run = functools.partial(parallelz.map, task, seed=1, context="threads", progress=False)
    assert run([[1, 2]]) == run([[2, 1]])


def test_an_option_that_may_be_meant_for_the_function_causes_a_warning():
    with pytest.warns(UsageWarning, match="n= is an option"):
        sweep(lambda x, n=3: n, {"x": [1]}, n=2)
    assert results(sweep(lambda n: n, {"n": [5]}, n=2)) == [5]
