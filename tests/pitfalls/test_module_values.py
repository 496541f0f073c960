"""Programs that assign to a variable of their module, which engines do not see, are warned."""

from __future__ import annotations

import importlib
import sys
import warnings
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import FunctionType
from typing import Any

import cloudpickle
import numpy as np
import pytest

from parallelz.client.wire.outgoing.definitions import Definitions

SOURCE = """
steps: int = 100
name = "x"
found = {}
state = None
def start():
    global state
    state = 1
    found[1] = 1
def run(): return steps, name, found, state
"""


@pytest.fixture
def own_config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Return a module of the user's own."""
    (tmp_path / "own_config.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("own_config")
    sys.modules.pop("own_config", None)


@pytest.fixture(params=["config.run", "lambda: config.steps", "lambda: helper()"])
def function(request: pytest.FixtureRequest, own_config: Any) -> FunctionType:
    main = {"__name__": "__main__", "config": own_config, "helper": own_config.run}
    made: FunctionType = eval(request.param, main)
    return made


def test_each_new_value_that_engines_do_not_see_is_warned_of(
    function: FunctionType, own_config: Any
) -> None:
    definitions = Definitions(list)
    for steps in (100, 200, 300, 100):
        own_config.steps = steps
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            definitions.of(function)
        texts = [str(each.message) for each in caught]
        assert [
            "own_config.steps" in text and "there, own_config.steps is 100" in text
            for text in texts
        ] == ([True] if steps > 100 else [])


@pytest.mark.parametrize(
    "code",
    [
        "import own_config; return own_config.steps",
        "import own_config as it; return it.run()",
        "from own_config import steps; return steps",
    ],
)
def test_modules_that_only_the_function_imports_count_as_well(
    own_config: Any, code: str
) -> None:
    main: dict[str, Any] = {"__name__": "__main__"}
    exec(f"def function(): {code}", main)
    assert warnings_of(main["function"]) == []
    own_config.steps = 5
    (text,) = warnings_of(main["function"])
    assert "own_config.steps is 100" in text


def test_what_goes_by_value_is_not_warned_of(function: FunctionType, own_config: Any) -> None:
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        own_config.steps = 1
        cloudpickle.register_pickle_by_value(own_config)
        try:
            Definitions(list).of(function)
        finally:
            cloudpickle.unregister_pickle_by_value(own_config)


def test_what_only_the_program_lets_the_module_set_is_warned_of(own_config: Any) -> None:
    assert warnings_of(own_config.run) == []
    own_config.start()
    (text,) = warnings_of(own_config.run)
    assert "own_config.found is as" in text
    assert "own_config.state is None" in text


def test_what_functions_set_that_run_on_engines_is_not_warned_of(
    function: FunctionType, own_config: Any
) -> None:
    own_config.start()
    definitions = Definitions(list)
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        definitions.of(own_config.start)
        definitions.of(function)


SETTINGS = """
scale = 1
cache = None
def _set(value):
    global scale
    scale = value
def load(): _set(2)
def filled():
    global cache
    cache = cache or 1
    return cache
def run(): return scale, filled(), cache
"""


@pytest.mark.parametrize(
    ("source", "other", "is_warned"),
    [
        (SETTINGS, "", True),
        (SETTINGS + "load()", "", False),
        (SETTINGS + "import functools\n@functools.cache\ndef once(): load()", "", True),
        (SETTINGS + "if __name__ == '__main__': load()", "", True),
        (SETTINGS, "import own_settings\nown_settings.load()", False),
        (SETTINGS, "from own_settings import load\n@load\ndef f(): pass", False),
    ],
)
def test_what_an_import_sets_through_a_function_is_not_warned_of(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    source: str,
    other: str,
    is_warned: bool,
) -> None:
    (tmp_path / "own_settings.py").write_text(source)
    (tmp_path / "own_other.py").write_text(other.replace("@load", "@lambda f: load()"))
    monkeypatch.syspath_prepend(tmp_path)
    settings: Any = importlib.import_module("own_settings")
    importlib.import_module("own_other")
    try:
        settings.load()
        assert settings.run() == (2, 1, 1)
        assert ["own_settings.scale is 1" in text for text in warnings_of(settings.run)] == (
            [True] if is_warned else []
        )
    finally:
        for name in ("own_settings", "own_other"):
            sys.modules.pop(name, None)


@pytest.mark.parametrize("names", ["steps", "*", "other as steps"])
def test_what_a_later_import_replaces_is_not_warned_of(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, names: str
) -> None:
    (tmp_path / "own_local.py").write_text("steps = other = 5\n")
    source = f"steps = 100\nfrom own_local import {names}\ndef run(): return steps\n"
    (tmp_path / "own_defaults.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    defaults: Any = importlib.import_module("own_defaults")
    try:
        assert defaults.run() == 5
        assert warnings_of(defaults.run) == []
    finally:
        for name in ("own_defaults", "own_local"):
            sys.modules.pop(name, None)


OPTIONS = """
from dataclasses import dataclass, field
from types import SimpleNamespace

options = {"dt": 0.1, "sizes": [1, 2]}
names = ["a"]
cache = {0: 1}

class Body:
    gravity = 9.81
    count = 0
    def __init__(self): type(self).count += 1
    def weight(self): return self.gravity

@dataclass
class Settings:
    rate: float = 0.1
    seeds: list = field(default_factory=list)

physics = Settings(0.2)
space = SimpleNamespace(x=1)

def force(x): return -x
def look(x):
    cache[x] = force(x)
    return options.get("dt"), names, cache, Body().weight(), physics.rate, space.x
"""

MODEL = """
import own_options
from own_options import look, options
def run(): return look(1), options
"""


@pytest.fixture
def own_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Return a module of the user's own that uses another one."""
    (tmp_path / "own_options.py").write_text(OPTIONS)
    (tmp_path / "own_model.py").write_text(MODEL)
    (tmp_path / "own_other.py").write_text("settings = {}\nsettings['rate'] = 1\n")
    monkeypatch.syspath_prepend(tmp_path)
    importlib.import_module("own_other")  # has nothing to do with it
    yield importlib.import_module("own_model")
    for name in ("own_options", "own_model", "own_other"):
        sys.modules.pop(name, None)


def warnings_of(function: FunctionType) -> list[str]:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        Definitions(list).of(function)
    return [str(each.message) for each in caught]


@pytest.mark.parametrize(
    ("change", "told"),
    [
        ("it.options['dt'] = 0.5", "own_options.options is as"),
        ("it.options['sizes'].append(3)", "own_options.options is as"),
        ("it.options['dt'] = np.zeros(3)", "own_options.options is as"),
        ("it.names.append('b')", "own_options.names is as"),
        ("it.Body.gravity = 1.6", "own_options.Body.gravity is 9.81"),
        ("it.physics.rate = 0.3", "own_options.physics.rate is 0.2"),
        ("it.space.x = 2", "own_options.space.x is 1"),
        ("it.force = lambda x: x", "own_options.force is as"),
    ],
)
def test_whatever_the_program_changes_in_a_module_is_warned_of(
    own_model: Any, change: str, told: str
) -> None:
    main = {"__name__": "__main__", "model": own_model}
    functions = [own_model.run, eval("lambda: model.run()", main)]
    own_model.run()  # which fills the cache and counts objects, as on engines
    assert [warnings_of(each) for each in functions] == [[], []]
    exec(change, {"it": own_model.own_options, "np": np})
    for function in functions:
        (text,) = warnings_of(function)
        assert told in text
        assert "by_value(own_model); cloudpickle" in text
        assert "by_value(own_options)" in text


COMPUTED = """
import enum, logging, pathlib

class Mode(enum.Enum):
    FAST = 1

class Model:
    def __call__(self): return self.predict()
    def predict(self): return run()

path, log = pathlib.Path("data"), logging.getLogger("own")
sizes = list(range(3))
model, solvers = Model(), {}

def register(function): solvers[function.__name__] = function
def resize(): sizes.append(3)
def run(): return path, log, sizes, vars(model), solvers, Mode.FAST

@register
def euler(): pass
"""


@pytest.fixture
def notebook(tmp_path, monkeypatch):
    """Return a function that runs a cell, and returns the warnings of its `send` calls."""
    (tmp_path / "own_computed.py").write_text(COMPUTED)
    monkeypatch.syspath_prepend(tmp_path)
    cells = []
    monkeypatch.setattr(sys.modules["__main__"], "_ih", cells, raising=False)
    main = {"__name__": "__main__", "it": importlib.import_module("own_computed")}
    main |= {"send": Definitions(list).of, "partial": partial}

    def run(cell):
        cells.append(cell)
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            exec(cell, main)
        return [str(each.message) for each in caught]

    yield run
    sys.modules.pop("own_computed")


@pytest.mark.parametrize(
    "sent", ["it.run", "partial(it.run)", "it.Model()", "it.Model().predict"]
)
@pytest.mark.parametrize(
    ("change", "name"),
    [
        ("it.path = it.path / 'more'", "path"),
        ("it.sizes[0] = 5", "sizes"),
        ("from own_computed import sizes\nsizes.append(5)", "sizes"),
        ("it.resize()", "sizes"),
        ("it.model.rate = 5", "model.rate"),
        ("@it.register\ndef heun(): pass", "solvers"),
    ],
)
def test_changes_of_computed_variables_are_warned_of(notebook, sent, change, name):
    assert notebook(f"it.log.debug(it.path.name)\nfunction = {sent}\nsend(function)") == []
    (text,) = notebook(f"{change}\nsend(function)")
    assert f"there, own_computed.{name} is as the import sets it. " in text


def test_a_change_that_engines_repeat_is_not_warned_of(notebook):
    assert notebook("def start(): it.path = None\nstart()\nsend(start)\nsend(it.run)") == []
