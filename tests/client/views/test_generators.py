"""Generators that change their items, or the variables that tasks read."""

import pickle
import warnings
from dataclasses import make_dataclass
from functools import partial
from itertools import chain, islice, repeat
from types import SimpleNamespace

import numpy as np
import pytest

from parallelz.client.views.generators import as_yielded


@pytest.mark.parametrize("buffer", [np.zeros(1), [0], {0: 0}, bytearray(1)], ids=type)
def test_a_generator_may_refill_one_buffer(buffer) -> None:
    def filled():
        for number in range(4):
            buffer[0] = number
            yield number, buffer

    assert [each[0] for _, each in list(as_yielded(filled(), len))] == [0, 1, 2, 3]


def test_a_generator_that_changes_its_buffer_only_later_causes_a_warning() -> None:
    def filled(row):
        for number in (0, 0, 1):
            row[0] = number
            yield row

    with pytest.warns(UserWarning, match="Yield a copy"):
        list(as_yielded(filled([0]), len))


@pytest.mark.parametrize("kind", ["attribute", "slot", "in a dict", "large", "series", "frame"])
def test_a_generator_that_changes_another_kind_of_object_causes_a_warning(kind, monkeypatch):
    pd = pytest.importorskip("pandas")
    monkeypatch.setattr("parallelz.client.views.generators.WATCHED_BYTES_MAX", 8)
    point = make_dataclass("Point", ["x"], slots=kind == "slot")(0)
    others = {"large": np.zeros(5000), "series": pd.Series([0]), "frame": pd.DataFrame([0])}
    item = others.get(kind, {"point": point} if kind == "in a dict" else point)

    def filled():
        for number in range(3):
            if kind in others:
                item[:] = number
            point.x = number
            yield item

    with pytest.warns(UserWarning, match="Yield a copy"):
        list(as_yielded(filled(), len))


@pytest.mark.parametrize("is_item", [True, False])
def test_a_change_of_one_cell_of_a_large_table_causes_a_warning(is_item) -> None:
    table = pytest.importorskip("pandas").DataFrame({"a": np.zeros(50_000)})

    def changed():
        for number in range(3):
            table.iloc[1234, 0] = number
            yield table if is_item else number

    with pytest.warns(UserWarning, match="Yield a copy" if is_item else "table has changed"):
        list(as_yielded(changed(), len if is_item else lambda _: table.sum()))


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("first", [0, np.zeros(3)], ids=["no array", "an array"])
def test_a_huge_array_that_an_item_caches_later_is_not_read(first) -> None:
    item = SimpleNamespace(first=first)

    def caching():
        yield item
        item.cached = np.broadcast_to(0.0, 10**14)  # a copy would fit into no memory
        yield item

    assert len(list(as_yielded(caching(), len))) == 2


@pytest.mark.filterwarnings("error")
def test_reading_what_a_generator_has_yielded_causes_no_warning() -> None:
    pd = pytest.importorskip("pandas")
    table = pd.DataFrame({"key": [*"aabc"], "x": [np.nan, 1, 2, 3]}, index=[5, 3, 9, 1])
    for generator in (
        ((table, table.loc[label, "x"]) for label in table.index),
        (part for _, part in table.groupby("key")),
        (row for row in table.iterrows()),
        (table[table.key == key] for key in "abc"),
    ):
        for item in as_yielded(generator, lambda _: table):
            pickle.dumps(item)
            repr(item)


def test_what_a_generator_repeats_unchanged_is_not_copied() -> None:
    table = np.full(3, np.nan)
    assert all(each is table for each in as_yielded((table for _ in range(3)), len))
    assert list(as_yielded((each for each in ()), len)) == []


def test_the_item_before_an_error_of_a_generator_is_not_lost() -> None:
    items = iter(as_yielded((1 / each for each in (2, 0)), len))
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


def read_all(step, end="pass", **options):
    program = {"__name__": "__main__"}
    exec(PROGRAM.replace("{step}", step).replace("{end}", end), program)
    return list(as_yielded(program["points"](), program["function"], **options))


@pytest.mark.parametrize("reads_ahead", [True, False])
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
def test_changing_a_variable_that_tasks_read_causes_one_warning(name, step, end, reads_ahead):
    with pytest.warns(UserWarning, match=f"^{name} has changed") as caught:
        assert len(read_all(step, end, reads_ahead=reads_ahead)) == 4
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
        assert len([*as_yielded(items, lambda _: len(seen))]) == 4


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
        assert as_yielded(each, len) is each


def test_the_object_of_a_method_and_the_arguments_of_a_partial_are_watched() -> None:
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
        list(as_yielded(sweep.jobs("progress"), sweep.__call__))
    for function in (sweep, sweep.__call__, partial(Sweep.__call__, sweep)):
        sweep.scale = 9
        with pytest.warns(UserWarning, match="^(self.scale|an argument of the partial) has"):
            list(as_yielded(sweep.jobs("scale"), function))
