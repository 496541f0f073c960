"""Stored objects get the reader's classes if these fit, and otherwise copies."""

from __future__ import annotations

import itertools
import pickle
import uuid
import warnings

import numpy as np
import pytest

from parallelz import CorrectnessWarning, SerializationError
from parallelz.serialize import payload
from parallelz.serialize.by_value import class_states
from parallelz.serialize.namespace.injected import InjectedGlobals, use_injected_globals
from parallelz.serialize.reducers.code import PYTHON
from parallelz.serialize.stored.pickle_graph import PickleGraph
from parallelz.serialize.stored.reading import own_classes

IMPORTS = """
from collections import namedtuple
from dataclasses import dataclass, make_dataclass
from enum import Enum, IntFlag
from typing import Generic, NamedTuple, TypeVar
import numpy
"""
FIT = "@dataclass\nclass Fit:\n x: int\n y: int\n"
SLOTTED = FIT.replace("dataclass", "dataclass(frozen=True, slots=True)")
LARGE = FIT + " table = numpy.ones(5000)\n"  # so that it is pickled in place
PLAIN = """
class Fit:
 def __init__(self, x, y): self.x, self.y = x, y
 def __eq__(self, other): return isinstance(other, Fit) and vars(self) == vars(other)
"""
TUPLE = "class Fit(NamedTuple):\n x: int\n y: int\n"
DERIVED = "@dataclass\nclass Base:\n x: int\n y: int\nclass Fit(Base): pass\n"
STATUS = "class Status(Enum):\n GOOD = 1\n BAD = 2\n"


@pytest.fixture
def run():
    """Return a function that runs a new script, and returns its globals."""

    def run(source):
        names = {"__name__": "__main__"}
        use_injected_globals(InjectedGlobals(names))
        exec(compile(IMPORTS + source, "<script>", "exec", dont_inherit=True), names)
        return names

    before = use_injected_globals(InjectedGlobals({}))
    with warnings.catch_warnings(action="error"):
        yield run
    use_injected_globals(before)


def stored(value, *, python=PYTHON):
    """Return a fake of another process's pickle: its classes have unknown ids."""
    pickled, buffers = payload.pickle_in(*payload.dump(value))
    data = bytes(pickled).replace(b"\x04" + PYTHON.encode(), b"\x04" + python.encode())
    for class_id in list(class_states._by_id):
        data = data.replace(class_id.encode(), uuid.uuid4().hex.encode())
    return data, buffers


def read(parts):
    with own_classes():
        return payload.load_parts(*parts)


@pytest.mark.parametrize("python", [PYTHON, "3.99"])
@pytest.mark.parametrize(
    ("source", "value"),
    [
        *zip([FIT, SLOTTED, LARGE, PLAIN, TUPLE, DERIVED], itertools.repeat("Fit(1, 2)")),
        ("class Fit(namedtuple('Fit', 'x y')): table = numpy.ones(5000)", "Fit(1, 2)"),
        (SLOTTED + " table = numpy.ones(5000)", "Fit(1, 2)"),
        ("Fit = make_dataclass('Fit', ['x'])", "Fit(1)"),
        ("T = TypeVar('T')\n@dataclass\nclass Fit(Generic[T]): x: T", "Fit(1)"),
        ("class Outer:\n class Bits(IntFlag): A = 1; B = 2", "Outer.Bits(3)"),
        (STATUS + LARGE + " z: Status = Status.BAD", "Fit({Status.GOOD: [Fit]}, 'x')"),
    ],
)
def test_the_next_run_gets_objects_of_its_own_classes(run, source, value, python):
    parts = stored(eval(value, run(source)), python=python)
    expected = eval(value, run(source))
    assert read(parts) == expected
    assert type(read(parts)) is type(expected)


@pytest.mark.parametrize("python", [PYTHON, "3.99"])
@pytest.mark.parametrize("source", [FIT, LARGE], ids=["by its digest", "in place"])
def test_a_large_result_gets_the_readers_class_too(run, source, python):
    text = "x" * 2_000_000
    parts = stored(run(source)["Fit"](text, 2), python=python)
    kind = run(source)["Fit"]
    assert len(parts[0]) > len(text)
    assert type(found := read(parts)) is kind
    assert found == kind(text, 2)


@pytest.mark.parametrize("source", [FIT, LARGE, PLAIN])
def test_the_readers_methods_stay(run, source):
    parts = stored(run(source + " def cost(self): return 1")["Fit"](1, 2))
    run(source + " def cost(self): return 2")
    assert read(parts).cost() == 2


@pytest.mark.parametrize(
    ("then", "now", "reason"),
    [
        (FIT, FIT + " z: int = 0", "fields were"),
        (FIT, SLOTTED, "__slots__"),
        (SLOTTED, SLOTTED.replace("x: int\n y", "y: int\n x"), "fields were"),
        (TUPLE, TUPLE.replace("x: int\n y", "y: int\n x"), "fields were"),
        (TUPLE, FIT, "subclass of tuple"),
        (PLAIN, PLAIN.replace("self.y", "self.z"), "no attribute 'z'"),
        (DERIVED, DERIVED.replace(" y:", " z:"), "base class Base"),
    ],
)
def test_a_class_with_other_data_is_not_used(run, then, now, reason):
    parts = stored(run(then)["Fit"](1, 2))
    own = run(now)["Fit"]
    with pytest.warns(CorrectnessWarning) as told:
        fit = read(parts)
    assert any(reason in str(each.message) for each in told)
    assert (fit.x, fit.y, isinstance(fit, own)) == (1, 2, False)


def test_an_enumeration_may_grow_but_not_be_renumbered(run):
    parts = stored(run(STATUS)["Status"].BAD)
    assert run(STATUS + " UGLY = 3")["Status"].BAD is read(parts)
    run("class Status(Enum):\n GOOD = 1\n UGLY = 2\n BAD = 3")
    with pytest.warns(CorrectnessWarning, match="BAD = 2"):
        assert read(parts).name == "BAD"


def test_a_reader_without_the_class_gets_each_stored_version(run):
    versions = [run(PLAIN + f" version = {n}")["Fit"](1, 2) for n in range(2)]
    parts = [*map(stored, versions)]
    names = run("")
    assert [read(each).version for each in parts] == [0, 1]
    exec(PLAIN, names)  # as in a later cell of a notebook
    assert type(read(parts[0])) is names["Fit"]


def test_another_python_without_the_class_is_told_to_define_it(run):
    parts = stored(run(FIT)["Fit"](1, 2), python="3.99")
    run("")
    with pytest.raises(SerializationError, match="Define Fit in this program"):
        read(parts)


def test_a_local_class_counts_while_its_function_runs(run):
    source = "def main(k, then):\n class Fit: scale = k\n return then(Fit)"
    parts = run(source)["main"](1, lambda kind: stored(kind()))
    main = run(source)["main"]
    assert main(1, lambda kind: type(read(parts)) is kind)
    other = main(2, lambda kind: kind)
    assert (read(parts).scale, other.scale) == (1, 2)


def test_a_rewritten_pickle_keeps_cycles_shared_objects_and_buffers():
    ring, shared, buffers = ([],), {"set": {1, 2}, "long": [*range(2500)]}, []
    ring[0].append(ring)
    value = [np.zeros(3), shared, (ring, shared, np.arange(3), shared)]
    graph = PickleGraph(pickle.dumps(value, 5, buffer_callback=buffers.append), buffers)
    data, needed = graph.write([graph.roots()[-1].items[2]], {})
    new_ring, first, array, second = pickle.loads(data, buffers=needed)
    assert new_ring[0][0] is new_ring
    assert first is second
    assert (first, array.tolist(), len(needed)) == (shared, [0, 1, 2], 1)
