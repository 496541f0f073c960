"""Items are what they were when they were read, and only changed objects are copied."""

import array
import io
import itertools
import pickle
import random
import threading
import tracemalloc
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from dataclasses import make_dataclass
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest

from parallelz import PerformanceWarning
from parallelz.serialize.lazy_input.passive import is_passive
from parallelz.serialize.lazy_input.undo_log import list_as_read

pytestmark = pytest.mark.filterwarnings("error")

NUMBERS = (0, 0, 1, 2, 1, 0)  # the first and the last state are equal
BUFFERS = {
    "list": lambda: [0],
    "dict": dict,
    "bytearray": lambda: bytearray(1),
    "deque": lambda: deque([0], 3),
    "Counter": Counter,
    "OrderedDict": OrderedDict,
    "defaultdict": lambda: defaultdict(list),
    "array": lambda: array.array("d", [0]),
    "small": lambda: np.zeros(2),
    "large": lambda: np.zeros((300, 300), order="F"),
    "gaps": lambda: np.zeros(20_000)[::2],
    "dates": lambda: np.zeros(5000, "M8[D]"),
    "objects": lambda: np.zeros(2, object),
    "masked": lambda: np.ma.array([0, 0], mask=[False, True]),
    "series": lambda: pytest.importorskip("pandas").Series([0, 5]),
    "frame": lambda: pytest.importorskip("pandas").DataFrame({0: [0], "a": ["b"]}),
    "polars": lambda: pytest.importorskip("polars").Series([0, 5]),
}
WRAPPERS = [
    lambda each: each,
    lambda each: {"new": [(each,)]},
    lambda each: SimpleNamespace(inside=each),
    lambda each: partial(len, each),
    namedtuple("Named", "inside"),
    make_dataclass("Slots", ["inside"], slots=True),
    make_dataclass("Frozen", ["inside"], slots=True, frozen=True),
]


def refilled(buffer):
    for number in NUMBERS:
        buffer[0] = number
        yield buffer


@pytest.mark.parametrize("make", BUFFERS.values(), ids=BUFFERS)
def test_an_iterator_may_refill_one_object(make):
    for wrap in WRAPPERS:
        found = list_as_read(map(wrap, refilled(make())))
        assert [*map(repr, found)] == [repr(wrap(each)) for each in refilled(make())]


@pytest.mark.parametrize("make", BUFFERS.values(), ids=BUFFERS)
def test_unchanged_objects_keep_their_identity_inside_a_changed_one(make):
    same = make()
    assert all(each[1] is same for each in list_as_read(refilled([0, same])))


def test_a_view_of_a_buffer_has_the_bytes_that_were_read():
    file, buffer = io.BytesIO(b"abcde"), bytearray(2)
    views = (memoryview(buffer)[:count] for count in iter(partial(file.readinto, buffer), 0))
    assert [*map(bytes, list_as_read(views))] == [b"ab", b"cd", b"e"]


def test_functions_and_methods_have_the_variables_that_they_had():
    closures = list_as_read(lambda: number for number in range(3))  # noqa: B023 - on purpose
    assert [each() for each in closures] == [0, 1, 2]
    methods = list_as_read(each.get for each in refilled({}))
    assert tuple(each(0) for each in methods) == NUMBERS


def test_a_change_after_the_last_item_is_undone():
    def batches():
        yield (batch := [1, 2])
        batch.clear()

    assert list_as_read(batches()) == [[1, 2]]


def test_setstate_gets_no_object_of_the_program():
    class Parent:
        def __setstate__(self, state):
            vars(self).update(state)
            self.child.is_adopted = True

    parent = Parent()
    parent.child = SimpleNamespace(is_adopted=False)
    assert [each.age for each in list_as_read(parent for parent.age in range(3))] == [0, 1, 2]
    assert not parent.child.is_adopted


def test_what_no_copy_could_replace_stays_itself(tmp_path):
    mapped = np.memmap(tmp_path / "out", mode="w+", shape=1)
    unique = [threading.Lock(), object(), (k for k in ()), mapped, random.random]
    for each in list_as_read(refilled([0, *unique])):
        assert [*map(id, each[1:])] == [*map(id, unique)]


@pytest.mark.parametrize("seed", range(30))
def test_random_changes_of_a_graph_are_undone_with_its_cycles_and_aliases(seed):
    def steps():
        rng = random.Random(seed)
        nodes = [rng.choice([dict, OrderedDict, SimpleNamespace])() for _ in range(6)]
        for number in range(25):
            node, other = rng.choices(nodes, k=2)
            values = node if isinstance(node, dict) else vars(node)
            values[rng.choice("ab")] = rng.choice([number, {number}, other, (other,), [other]])
            yield rng.choices(nodes, k=2)

    assert [*map(pickle.dumps, list_as_read(steps()))] == [*map(pickle.dumps, steps())]


def test_a_repeated_array_is_copied_once():
    table = np.zeros(100_000)
    tracemalloc.start()
    try:
        list_as_read((table, abs(number)) for number in range(100))
        assert tracemalloc.get_traced_memory()[1] < 2 * table.nbytes
    finally:
        tracemalloc.stop()


def test_slow_comparisons_cause_one_warning(monkeypatch):
    monkeypatch.setattr("parallelz.serialize.lazy_input.undo_log.SLOW_ROWS_S", 0.0)
    table = [[number] for number in range(10_000)]
    with pytest.warns(PerformanceWarning, match=r"list\(iterator\)") as caught:
        list_as_read((table, abs(number)) for number in range(3))
    assert len(caught) == 1


def test_inputs_that_run_no_code_are_passive():
    table, active = [0], refilled([0])
    for wrap in (
        enumerate,
        lambda items: zip(items, itertools.repeat(table)),
        lambda items: itertools.islice(items, 5),
        lambda items: ((table, {"item": each}) for each in items),
    ):
        assert is_passive(wrap([[1]]))
        assert is_passive(wrap(np.ones(2)))
        assert not is_passive(wrap(active))
    assert not is_passive(table for table[0] in range(3))
    assert not is_passive(each for _ in range(3) for each in active)
