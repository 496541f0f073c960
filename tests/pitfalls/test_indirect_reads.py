"""A map is warned of variables of modules, whichever objects lead to their readers."""

import sys
import warnings

import pytest

from parallelz.client.wire.outgoing.definitions import Definitions
from parallelz.client.wire.outgoing.module_changes import ModuleChanges
from parallelz.options.map_mode import LOOP_MODE
from parallelz.pitfalls.linter import Linter
from parallelz.serialize.module_state.sent_code import SentCode
from parallelz.serialize.payload import PLAIN
from parallelz.serialize.setups.engine_names import EngineNames

MODELS = """
import functools
import numpy as np
from own_lab import config

fresh, fixed = np.random.default_rng(), np.random.default_rng(1)

class Model:
    mass = 1
    def __init__(self): self.start = config.rate * fresh.random()
    def __eq__(self, other): return isinstance(other, Model)
    def __repr__(self): return f"at {config.rate}"
    def child(self): return Model()
    def late(self):
        from .config import rate
        return rate
    def predict(self): return config.rate
    def weigh(self): return self.mass * self.start
    def draw_fresh(self): return fresh.random()
    def draw_fixed(self): return fixed.random()

class Child(Model):
    def weigh(self): return super().weigh()

class Callable:
    def __call__(self): return config.rate

class Array(np.ndarray):
    def sum(self, **options): return config.rate

def run(): return config.rate
def given(settings): return settings.rate
def other(): return 0

memo, solvers, default = functools.cache(run), {"euler": run}, Model()
"""

HEAD = """
import functools, threading, types
import numpy as np
import own_lab.config
from own_lab import config, models
model, items = models.Child(), [0]
def among(usual, rare): return [usual] * 97 + [rare] + [usual] * 2
"""


@pytest.fixture
def warnings_of(tmp_path, monkeypatch):
    """Return a function that runs a script, and checks the map of its `f` over its `items`."""
    (package := tmp_path / "own_lab").mkdir()
    for name, text in {"__init__": "", "config": "rate = 1", "models": MODELS}.items():
        (package / f"{name}.py").write_text(text)
    monkeypatch.syspath_prepend(tmp_path)

    def check(script, *, are_forks=False):
        linter = Linter(EngineNames())
        monkeypatch.setattr(sys.modules["__main__"], "_ih", [script], raising=False)

        def send(f, items):
            linter.check_indirect_reads(f, [items], is_seeded=False, are_forks=are_forks)
            changes = ModuleChanges(f, [items], SentCode(), linter)
            Definitions(list, linter=linter).of(f, LOOP_MODE, None if are_forks else changes)
            for item in items:
                linter.check_calls("f", [(PLAIN, (item,), {})])

        with warnings.catch_warnings(record=True, action="always") as caught:
            exec(f"{HEAD}{script}\nsend(f, items)", {"__name__": "__main__", "send": send})
        return [str(each.message) for each in caught if each.category is not ResourceWarning]

    yield check
    for name in ("own_lab", "own_lab.config", "own_lab.models"):
        del sys.modules[name]


@pytest.mark.parametrize(
    "script",
    [
        "f = lambda _: models.run()",
        "f = lambda _: own_lab.config.rate",
        "f = lambda _: model.predict()",
        "f = lambda _: models.Child().start",
        "f = lambda _: model.predict() + config.rate",
        "f = lambda _: model.child()",
        "f = lambda _: model.late()",
        "f = lambda _: models.given(config)",
        "f, items = lambda solve: solve(), [models.other] * 90 + [models.run] * 10",
        "f, items = lambda solve: solve(), [models.other] * 99 + [models.run]",
        "f, items = lambda solve: solve(), iter([models.other] * 99 + [models.run] * 2)",
        "f, items = lambda k: k[0](), iter([(models.other, 1), (models.Callable(), 2)])",
        "f, items = lambda solve: solve(), among(models.other, models.run)",
        "f, items = lambda solve: solve(), among(model.weigh, model.predict)",
        "f, items = lambda k: k(), among(*map(functools.partial, [models.other, models.run]))",
        "f, items = lambda kind: kind(), among(models.Callable.__base__, models.Model)",
        "f = lambda _: models.memo()",
        "f = lambda name: models.solvers[name]()",
        "f = lambda _: models.default.predict()",
        "f = lambda _, model=model: model.predict()",
        "f = functools.partial(lambda model, _: model.predict(), model)",
        "box = types.SimpleNamespace(all=[model]); f = lambda _: box.all[0].predict()",
        "f, items = lambda model: model.predict(), [model]",
        "f, items = lambda model: model.predict(), iter([model])",
        "f, items = lambda model: model.predict(), np.array([model])",
        "f, items = lambda solve: solve(), [models.other, models.run]",
        "f, items = lambda solve: solve(), [models.Callable()]",
        "f, items = np.sum, [models.Array(1)]",
        "data = np.ones((20,) * 4).tolist(); f = lambda k: (models.solvers[k](), data)",
    ],
)
def test_a_setting_that_cannot_travel_is_warned_of_once(warnings_of, script):
    assert warnings_of(f"config.rate = 2\n{script}") == []
    (text,) = warnings_of(f"config.rate = threading.Lock()\n{script}")
    assert "changed own_lab.config.rate, but" in text


@pytest.mark.parametrize(
    "script",
    [
        "f = lambda _: model.weigh()",
        "f = lambda _: models.other()",
        "f, items = lambda model: model.start, [model]",
        "f, items = lambda row: row[0], [[config.rate]]",
        "f, items = abs, iter([1])",
        "f, items = abs, np.arange(3)",
        "f, items = lambda model: model.start, iter([model])",
    ],
)
def test_code_that_only_the_program_runs_does_not_count(warnings_of, script):
    assert warnings_of(f"config.rate = threading.Lock()\n{script}") == []


def test_the_attributes_of_an_objects_class_count(warnings_of):
    (text,) = warnings_of("models.Model.mass = threading.Lock(); f = lambda _: model.weigh()")
    assert "own_lab.models.Model.mass, but" in text


@pytest.mark.parametrize(
    ("name", "are_forks", "count"),
    [("fresh", True, 1), ("fresh", False, 0), ("fixed", False, 1)],
)
def test_generators_that_repeat_in_each_worker_are_warned_of(
    warnings_of, name, are_forks, count
):
    texts = warnings_of(f"f = lambda _: model.draw_{name}()", are_forks=are_forks)
    assert [f"generator 'own_lab.models.{name}'" in text for text in texts] == [True] * count
