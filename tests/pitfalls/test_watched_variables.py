"""Iterators that change the variables that tasks read."""

import pickle
import warnings
from dataclasses import make_dataclass
from functools import partial
from itertools import chain, islice, repeat
from types import SimpleNamespace

import numpy as np
import pytest

from parallelz.pitfalls.linter import watching_variables


@pytest.mark.filterwarnings("error")
def test_reading_what_a_generator_holds_causes_no_warning() -> None:
    pd = pytest.importorskip("pandas")
    table = pd.DataFrame({"key": [*"aabc"], "x": [np.nan, 1, 2, 3]}, index=[5, 3, 9, 1])
    for generator in (
        ((table, table.loc[label, "x"]) for label in table.index),
        (part for _, part in table.groupby("key")),
        (row for row in table.iterrows()),
        (table[table.key == key] for key in "abc"),
    ):
        for item in watching_variables(generator, lambda _: table):
            pickle.dumps(item)
            repr(item)


def test_the_item_before_an_error_of_a_generator_is_not_lost() -> None:
    items = iter(watching_variables((1 / each for each in (2, 0)), len))
    assert next(items) == 0.5
    with pytest.raises(ZeroDivisionError):
        next(items)


PROGRAM = """
import functools, numpy as np
table, texts = None, np.array(['x' * 40] * 5, 'T' if np.__version__ > '2' else 'U')
scale, config, weights, unread = 9, {"is_on": True}, np.ones(3), 0
class Point:
    factor = count = 0
    def __init__(self): Point.count += 1
    def size(self): return self.factor
    @classmethod
    def configure(cls, factor): cls.factor = factor
@functools.lru_cache(1)
def square(number): return number * number
square(7)
def lazy():
    global table
    table = table or [1]
def helper(): return scale, config, weights, texts, square, lazy, Point.count
def make():
    cell = 0
    def set_cell(value):
        nonlocal cell
        cell = value
    return lambda point: (helper(), cell, point.size()), set_cell
function, set_cell = make()
def points():
    global scale, unread
    for number in range(4):
        {step}
        yield Point()
    {end}
"""


def read_all(step, end="pass"):
    program = {"__name__": "__main__"}
    exec(PROGRAM.replace("{step}", step).replace("{end}", end), program)
    return list(watching_variables(program["points"](), program["function"]))


@pytest.mark.parametrize(
    ("name", "step", "end"),
    [
        ("scale", "scale = number", "pass"),
        ("scale", "scale = 1", "scale = 9"),
        ("scale", "scale = 9 + (number == 3)", "pass"),
        ("config", "config['is_on'] = False", "pass"),
        ("weights", "weights[:] = number", "pass"),
        ("cell", "set_cell(number)", "pass"),
        ("Point.factor", "Point.factor = number", "pass"),
        ("Point.factor", "Point.configure(number + 1)", "pass"),
    ],
)
def test_changing_a_variable_that_tasks_read_causes_one_warning(name, step, end):
    with pytest.warns(UserWarning, match=f"^{name} has changed") as caught:
        assert len(read_all(step, end)) == 4
    assert len(caught) == 1


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    "step", ["unread = number", "scale = int('9')", "import wave", "square(number)", "lazy()"]
)
def test_what_tasks_cannot_see_causes_no_warning(step) -> None:
    assert len(read_all(step)) == 4


class Loader:
    def __init__(self, items):
        self.items = items

    def __iter__(self):
        yield from self.items


@pytest.mark.parametrize(
    "wrap",
    [enumerate, Loader, chain, lambda g: zip(range(9), islice(Loader(g), 9), strict=False)],
)
def test_a_wrapped_generator_is_watched_too(wrap) -> None:
    seen = []
    items = wrap(seen.append(number) for number in range(4))
    with pytest.warns(UserWarning, match="^seen has changed"):
        assert len([*watching_variables(items, lambda _: len(seen))]) == 4


def test_other_sequences_stay_as_they_are() -> None:
    for each in (
        [1],
        range(2),
        np.ones(2),
        repeat([1]),
        zip([1], "a", strict=True),
        {1: 2},
        "a",
    ):
        assert watching_variables(each, len) is each


def test_the_object_of_a_method_is_watched() -> None:
    class Sweep:
        def jobs(self, name):
            for number in range(3):
                vars(self)[name] = number
                self.progress += 1
                yield number

        def __call__(self, item):
            return self.scale * item

    sweep = Sweep()
    sweep.scale = sweep.progress = 9
    with warnings.catch_warnings(action="error"):
        list(watching_variables(sweep.jobs("progress"), sweep.__call__))
    for function in (sweep, sweep.__call__):
        sweep.scale = 9
        with pytest.warns(UserWarning, match=r"^self\.scale has"):
            list(watching_variables(sweep.jobs("scale"), function))


def test_a_generator_may_fill_a_memo_in_the_arguments_of_a_partial() -> None:
    settings = {}
    names = (settings.setdefault("skipped", "a") for _ in range(3))
    assert list(watching_variables(names, partial(print, settings))) == ["a"] * 3


def test_a_change_of_one_cell_of_a_large_table_causes_a_warning() -> None:
    table = pytest.importorskip("pandas").DataFrame({"a": np.zeros(50_000)})
    numbers = (0 for table.iloc[1234, 0] in range(3))
    with pytest.warns(UserWarning, match="table has changed"):
        list(watching_variables(numbers, lambda _: table.sum()))


def test_a_new_order_causes_a_warning() -> None:
    route = [1, 2, 3]
    with pytest.warns(UserWarning, match="route has changed"):
        list(watching_variables((route.reverse() for _ in "ab"), lambda _: route[0]))


@pytest.mark.parametrize(
    "kind", [dict, SimpleNamespace, make_dataclass("Run", ["rate", "done"])]
)
def test_only_the_keys_and_attributes_that_the_function_names_count(kind) -> None:
    run = kind(rate=9, done=9)
    values = run if kind is dict else vars(run)
    function = (lambda _: run["rate"]) if kind is dict else (lambda _: run.rate)
    with warnings.catch_warnings(action="error"):
        list(watching_variables((0 for values["done"] in range(3)), function))
    with pytest.warns(UserWarning, match="run has changed"):
        list(watching_variables((0 for values["rate"] in range(3)), function))
