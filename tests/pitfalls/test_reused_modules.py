"""A second pool is told if a module may have kept what the first one has loaded."""

from __future__ import annotations

import importlib
import sys

import pytest

from parallelz.pitfalls.reused_modules import ReusedModules

CHOOSE = "def choose(file):\n    global path\n    path = file\n"


@pytest.fixture
def warnings_for(tmp_path, monkeypatch):
    """Return a function that imports two modules, and opens pools with these states."""
    monkeypatch.syspath_prepend(tmp_path)

    def open_pools(choosing, scoring, states=(b"1", b"2", b"3")):
        (tmp_path / "choosing.py").write_text(choosing)
        (tmp_path / "scoring.py").write_text(f"import choosing\n{scoring}")
        choose, reused = importlib.import_module("scoring").choosing.choose, ReusedModules()
        return [text for state in states for text in reused.check("choose", choose, state)]

    yield open_pools
    del sys.modules["choosing"], sys.modules["scoring"]


@pytest.mark.parametrize("is_apart", [False, True])
@pytest.mark.parametrize(
    "keeping",
    [
        "def score():\n    global model\n    model = model or load(path)",
        "import functools\n@functools.cache\ndef model(): return load(path)",
        "memo = {}\ndef score():\n    return memo.setdefault('model', load(path))",
        "class Model:\n    @classmethod\n    def get(cls):\n        cls.one = load(path)",
    ],
)
def test_a_module_that_loads_on_first_use_is_named_once(warnings_for, keeping, is_apart):
    (text,) = warnings_for(CHOOSE, keeping) if is_apart else warnings_for(CHOOSE + keeping, "")
    assert f"imported {'scoring' if is_apart else 'choosing'} only once" in text
    assert "parallelz.Pool" in text


def test_a_module_that_reads_a_variable_in_its_import_is_named(warnings_for):
    choosing = "import os\ndef choose(file):\n    os.environ['WEIGHTS_FILE'] = file"
    (text,) = warnings_for(choosing, "import os\npath = os.getenv('WEIGHTS_FILE')")
    assert "imported scoring only once" in text


@pytest.mark.parametrize(
    "scoring",
    [
        "def score(x): return choosing.path * x",
        "def count():\n    global calls\n    calls += 1",
        "import functools\nload = functools.cache(open)\ndef f(): load(choosing.path)",
    ],
)
def test_a_module_that_keeps_nothing_of_the_initializer_is_not_named(warnings_for, scoring):
    assert warnings_for(CHOOSE, scoring) == []


def test_the_same_initializer_gets_no_warning(warnings_for):
    assert (
        warnings_for(CHOOSE, "def score():\n    global n\n    n = n or path", [b"1", b"1"])
        == []
    )
