"""Each way to map gives what the built-in `map` gives, also if its input reuses objects."""

import itertools
import operator
import uuid
from types import SimpleNamespace

import numpy as np
import pytest

pytestmark = [
    pytest.mark.process,
    pytest.mark.filterwarnings("error::parallelz.ParallelzWarning"),
]


def refilled(length=2, count=7):
    frame = SimpleNamespace(cells=np.zeros(length))
    for number in range(count):
        frame.cells[0] = number // 2
        yield frame
        frame.cells[0] = 0


class Trajectory:
    """Has indices, but only one frame."""

    def __init__(self):
        self.frame = {}

    def __len__(self):
        return 5

    def __getitem__(self, index):
        self.frame["step"] = range(5)[index]
        return self.frame


class Rewinding:
    def __iter__(self):
        self.row = []
        return self

    def __next__(self):
        if len(self.row) == 5:
            raise StopIteration
        self.row.append(0)
        return self.row


def check(mapper):
    for make in (
        refilled,
        lambda: refilled(5000),
        lambda: refilled(300_000),
        Trajectory,
        Rewinding,
    ):
        assert list(mapper(repr, make())) == [*map(repr, make())]


@pytest.mark.parametrize("method", ["map_sync", "imap"])
@pytest.mark.parametrize(
    "how",
    [{}, {"chunksize": 3}, {"seed": 1}, {"seed": 1, "chunksize": 2}, {"max_outstanding": 2}],
    ids=str,
)
def test_a_balanced_map(lv, method, how):
    check(lambda f, items: getattr(lv, method)(f, items, **how))


@pytest.mark.parametrize("method", ["map_sync", "imap"])
def test_a_direct_map(rc, method):
    check(getattr(rc[:], method))


@pytest.mark.parametrize("method", ["map_sync", "imap"])
def test_a_cached_map(lv, method, tmp_path):
    for _ in range(2):
        check(lambda f, items: getattr(lv, method)(f, items, cache=tmp_path))


def test_a_saved_map(lv):
    check(lambda f, items: lv.map_sync(f, items, save_as=uuid.uuid4().hex))


@pytest.mark.parametrize("how", [{}, {"chunksize": 3}, {"buffersize": 2}], ids=str)
def test_an_executor(lv, how):
    check(lambda f, items: lv.executor.map(f, items, **how))


@pytest.mark.parametrize("chunksize", [1, 3])
def test_a_pool(rc, chunksize):
    with rc.pool() as pool:
        check(lambda f, items: pool.map(f, items, chunksize))
        check(lambda f, items: pool.imap(f, items, chunksize))
        check(lambda f, items: pool.starmap(f, zip(items), chunksize))


def test_a_map_of_several_slices(lv):
    found = lv.map_sync(lambda frame: frame.cells[0], refilled(count=2500))
    assert found == [number // 2 for number in range(2500)]


def test_reduce_and_scatter(rc, lv):
    row = [0]
    assert lv.reduce(operator.add, (row for row[0] in range(9))) == [*range(9)]
    rc[:].scatter("rows", (row for row[0] in range(9)), block=True)
    assert rc[:].gather("rows", block=True) == [[number] for number in range(9)]


def test_several_inputs_are_read_in_step(rc, lv):
    for view in (rc[:], lv):
        for numbers in (iter(range(4)), map(abs, range(4))):
            assert view.map_sync(complex, numbers, numbers) == [1j, 2 + 3j]
        assert view.map_sync(complex, itertools.count(), iter([5])) == [5j]


def test_an_item_is_still_the_object_that_the_function_knows(lv):
    class Node:
        pass

    numbers = {Node(): number for number in range(4)}
    assert lv.map_sync(lambda node: numbers[node], filter(None, numbers)) == [0, 1, 2, 3]


SAMPLES = """
class Phase: pass
SOLID = Phase()
class Sample:
    def is_solid(self): return self.phase is SOLID
sample = Sample()
sample.phase = SOLID
"""


def test_a_reused_item_still_has_the_global_object_that_its_methods_read(lv):
    exec(SAMPLES, program := {"__name__": "__main__"})
    sample = program["sample"]
    samples = (sample for sample.temperature in range(3))
    assert lv.map_sync(lambda each: each.is_solid(), samples) == [True] * 3


def test_an_iterator_may_change_and_yield_an_object_that_the_function_reads(lv):
    model = SimpleNamespace(rate=9, factor=2)
    models = (model for model.rate in range(3))
    with pytest.warns(UserWarning, match="model has changed"):
        assert lv.map_sync(lambda each: each.rate * model.factor, models) == [0, 2, 4]


def test_the_items_before_an_error_of_the_input_arrive_as_they_were(lv):
    row = [0]
    results = lv.imap(sum, (row for row[0] in (2, 1, 0) if 1 / row[0]), chunksize=5)
    assert [next(results), next(results)] == [2, 1]
    with pytest.raises(ZeroDivisionError):
        next(results)
