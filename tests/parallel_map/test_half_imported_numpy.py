"""While another thread imports numpy, nothing fails, and no key or value changes."""

import sys
from datetime import date
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec

import pytest

from parallelz.client.wire.outgoing.copies import Copies
from parallelz.items.parts import is_part, join
from parallelz.parallel_map.bare.board import _number_codes
from parallelz.parallel_map.comparing import differences
from parallelz.seeds.seeding import generators_kept
from parallelz.serialize.by_value.pickler import reduce_memoryview
from parallelz.serialize.fingerprints.values import ValueHasher

np = pytest.importorskip("numpy")


def pause_import(monkeypatch, name, names=()):
    """Make a module look as if its import had only defined these names so far."""
    spec = ModuleSpec(name, None)
    spec._initializing = True
    module = module_from_spec(spec)
    vars(module).update({each: getattr(np, each) for each in names}, __spec__=spec)
    monkeypatch.setitem(sys.modules, name, module)


def key_of(value):
    return ValueHasher(repr).digest(value, "the item")


def sent(view):
    rebuild, args = reduce_memoryview(view)
    return rebuild(*args)


@pytest.mark.parametrize("names", [(), ("float64", "ndarray")])
def test_plain_values_need_nothing_of_numpy(monkeypatch, names):
    day, view = date(2020, 2, 29), memoryview(bytearray(b"data"))
    key = key_of(day)
    pause_import(monkeypatch, "numpy", names)
    pause_import(monkeypatch, "numpy.random")
    with generators_kept():
        assert key_of(day) == key
    assert Copies().of([view]) == [b"data"]
    assert sent(view) == b"data"
    assert join([[1], [2]]) == [1, 2]
    assert not is_part(day)
    assert not differences(day, [day])
    assert [*_number_codes()] == [float, int, bool]


def test_arrays_stay_arrays_before_the_import_has_finished(monkeypatch):
    # ``from numpy._core import array`` does not wait for the rest of numpy.
    array, view = np.arange(3.0), memoryview(np.ones(2, complex))
    keys = key_of(array), key_of(array[0])
    pause_import(monkeypatch, "numpy", [*vars(np)])
    assert (key_of(array), key_of(array[0])) == keys
    assert is_part(array)
    assert join([array[:1], array[1:]]).tolist() == [0, 1, 2]
    assert [each.place for each in differences(array * 2, [array])][:1] == ["[1]"]
    assert not differences(array * (1 + 1e-12), [array])
    assert sent(view).format == view.format
