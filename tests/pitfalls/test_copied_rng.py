"""A copied random generator causes a warning if, and only if, the task can reach it."""

from __future__ import annotations

import functools
import sys
import types

import numpy as np
import pytest

from parallelz.pitfalls.copied_rng import generators_among, held_by
from parallelz.serialize.module_state.reads import values_of

SCRIPT = """
import numpy as np

class Model:
    def __init__(self):
        self.rng = np.random.default_rng(0)
    def predict(self, x):
        return 2 * x
    def sample(self):
        return self._noise
    @property
    def _noise(self):
        return self.rng.normal()
    def passed(self):
        return draw(self)
    def by_name(self, name):
        return getattr(self, name)

class Pipeline:
    def __init__(self):
        self.model = Model()
    def __call__(self):
        return self.model.sample()

def draw(model):
    return model.rng.normal()

model = Model()
predicts = lambda: model.predict(1)
samples = lambda: model.sample()
hands_over = lambda: print(model)
"""


@pytest.fixture
def script():
    names = {"__name__": "__main__"}
    exec(SCRIPT, names)
    return types.SimpleNamespace(**names)


def names_for(function, values=None):
    return [each.name for each in generators_among(values or held_by(function), function)]


@pytest.mark.parametrize("method", ["sample", "passed", "by_name"])
def test_a_method_reaches_a_generator_through_other_code(script, method):
    assert names_for(getattr(script.model, method)) == ["self.rng"]


def test_a_generator_that_only_the_constructor_uses_does_not_count(script):
    assert names_for(script.model.predict) == []
    assert names_for(functools.partial(script.Model.predict, script.model)) == []
    assert names_for(script.predicts, {"model": script.model}) == []


def test_a_generator_in_a_dict_counts_if_the_code_names_its_key(script):
    settings = {"rng": np.random.default_rng(0), "inner": {"model": script.model}, "n": 3}
    values = {"settings": settings}
    assert names_for(lambda: settings["rng"].normal(), values) == ["settings['rng']"]
    assert names_for(lambda: settings.get("rng"), values) == ["settings['rng']"]
    assert names_for(lambda: settings["inner"]["model"].sample(), values) == [
        "settings['inner']['model'].rng"
    ]
    assert names_for(lambda: settings["n"], values) == []
    assert names_for(lambda name: settings[name], values) == []  # one for each task


def test_generators_of_globals_and_of_inner_objects_count(script):
    assert names_for(script.samples, {"model": script.model}) == ["model.rng"]
    assert names_for(script.hands_over, {"model": script.model}) == ["model.rng"]
    assert names_for(script.Pipeline()) == ["self.model.rng"]


@pytest.mark.parametrize("fields", [None, property(len), (1, 2)])
def test_a_tuple_may_have_any_fields(fields):
    row = type("Row", (tuple,), {"_fields": fields})("ab")
    assert not list(generators_among({"row": row}))


def test_generators_for_each_task_do_not_count():
    generators = np.random.default_rng(0).spawn(2)
    assert names_for(lambda i: generators[i].normal(), {"generators": generators}) == []


def test_generators_in_objects_of_scipy_count_if_they_draw():
    stats = pytest.importorskip("scipy.stats")
    values = {"sobol": stats.qmc.Sobol(2, seed=0), "normal": stats.norm()}
    assert names_for(lambda sobol, normal: (sobol.random(), normal.rvs()), values) == ["sobol"]
    assert names_for(lambda sobol: sobol.fast_forward(8).random(), values) == []
    values["normal"].random_state = np.random.default_rng(0)
    del values["sobol"]
    assert len(names_for(lambda normal: normal.rvs(), values)) == 1
    assert names_for(lambda normal: normal.pdf(0), values) == []


def test_a_generator_of_torch_counts(monkeypatch):
    fake_torch = types.ModuleType("torch")
    fake_torch.Generator = type("Generator", (), {})
    fake_torch.default_generator = fake_torch.Generator()
    monkeypatch.setitem(sys.modules, "torch", fake_torch)
    values = {"own": fake_torch.Generator(), "default": fake_torch.default_generator}
    assert names_for(None, values) == ["own"]


def test_defaults_that_a_decorator_has_copied_are_paired_from_the_end():
    def wrapper(scale, *args): ...

    wrapper.__defaults__ = (1, 2)  # as networkx does; an error here would silence all warnings
    assert values_of(wrapper) == {"scale": 2}
