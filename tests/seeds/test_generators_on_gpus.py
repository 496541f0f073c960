"""Seeds reach the generators on a GPU, and never start CUDA. The libraries are fakes."""

import os
import random
import sys
from types import ModuleType, SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest

from parallelz.seeds import randomness, seeding
from parallelz.system.imports.checksums import Checksum


@pytest.fixture
def generator(monkeypatch):
    """Return the counterpart of ``cupy.random.get_random_state``."""
    module = ModuleType("cupy.random._generator")
    module._random_states = {}
    monkeypatch.setitem(sys.modules, "cupy", ModuleType("cupy"))
    monkeypatch.setitem(sys.modules, module.__name__, module)
    return lambda: module._random_states.setdefault(0, random.Random(os.getenv("CUPY_SEED")))


def test_a_seed_reaches_cupy_and_is_undone(generator, monkeypatch):
    monkeypatch.setenv("CUPY_SEED", "5")
    own, drawn = generator(), []
    for index in (0, 1, 0):
        with seeding.global_stream(index, 7):
            drawn.append(generator().random())
    assert drawn[0] == drawn[2] != drawn[1]
    assert generator() is own
    assert os.environ["CUPY_SEED"] == "5"


def test_a_seed_of_cupy_reaches_later_imports_but_no_task(generator, monkeypatch):
    monkeypatch.setattr(randomness, "_cupy_of_imports", [{}])
    drawn = []
    randomness._execute(lambda _: generator().seed(3), {}, ModuleType("config"))
    of_task = generator().random()
    randomness._execute(lambda _: drawn.append(generator().random()), {}, ModuleType("net"))
    assert drawn == [random.Random(3).random()] != [of_task]


def test_keeping_the_generators_does_not_start_cuda(monkeypatch):
    cuda = Mock(device_count=lambda: 1, is_initialized=lambda: False)
    monkeypatch.setitem(
        sys.modules, "torch", Mock(cuda=cuda, xpu=None, mps=None, initial_seed=lambda: 3)
    )
    with seeding.generators_kept():
        pass
    cuda.get_rng_state.assert_not_called()
    cuda.manual_seed_all.assert_called_once_with(3)


def test_an_edit_of_an_array_of_cupy_counts(monkeypatch):
    kind = type("ndarray", (np.ndarray,), {"__module__": "cupy", "get": lambda k: np.array(k)})
    monkeypatch.setitem(sys.modules, "cupy", SimpleNamespace(ndarray=kind))
    monkeypatch.setattr("parallelz.system.imports.checksums._COPIED_BYTES", 16)
    array = np.zeros((3, 3)).view(kind)
    before = Checksum(array).value
    assert Checksum(array).value == before
    array[-1, -1] = 1
    assert Checksum(array).value != before


def test_a_seed_reaches_cupy_if_the_item_imports_it(tmp_path, monkeypatch):
    (tmp_path / "cupy.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "cupy", raising=False)
    seeds = []
    try:
        for _ in range(2):
            with seeding.global_stream(0, 7):
                __import__("cupy")
                seeds.append(os.environ["CUPY_SEED"])
    finally:
        del sys.modules["cupy"]
    assert seeds[0] == seeds[1]
