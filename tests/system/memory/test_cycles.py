"""Young cycles are freed without a search of the whole program, and old ones do not pile up."""

import gc
import weakref

import pytest

from parallelz.system.memory import cycles


class Model:
    def __init__(self):
        self.itself = self


@pytest.fixture
def size(monkeypatch):
    """Return the faked size of the program, as a list, after a clean full collection."""
    size = [10**8]
    monkeypatch.setattr(cycles, "private_bytes", lambda: size[0])
    monkeypatch.setattr(cycles, "_clean_bytes", size[0])
    gc.collect()
    gc.disable()
    yield size
    gc.enable()


def test_a_young_cycle_needs_no_full_collection(size):
    mark, full_count = cycles.ageing_mark(), gc.get_stats()[2]["collections"]
    model = weakref.ref(Model())
    cycles.free_cycles_since(mark)
    assert model() is None
    assert gc.get_stats()[2]["collections"] == full_count


@pytest.mark.parametrize("generation", [0, 1, 2])
def test_a_cycle_is_freed_although_a_collection_has_aged_it(size, generation):
    mark, held = cycles.ageing_mark(), Model()
    model = weakref.ref(held)
    gc.collect(generation)
    del held
    cycles.free_cycles_since(mark)
    assert model() is None


def test_a_dropped_model_is_freed_once_the_program_has_grown(size):
    held = Model()
    model = weakref.ref(held)
    cycles.free_cycles_since(cycles.ageing_mark())
    del held
    size[0] += cycles.GROWTH_BYTES_MAX
    cycles.free_cycles_since(cycles.ageing_mark())
    assert model() is None


def test_the_first_call_only_notes_the_size(size, monkeypatch):
    monkeypatch.setattr(cycles, "_clean_bytes", -1)
    held, full_count = Model(), gc.get_stats()[2]["collections"]
    model = weakref.ref(held)
    cycles.free_cycles_since(cycles.ageing_mark())
    assert gc.get_stats()[2]["collections"] == full_count
    del held
    size[0] += cycles.GROWTH_BYTES_MAX
    cycles.free_cycles_since(cycles.ageing_mark())
    assert model() is None
