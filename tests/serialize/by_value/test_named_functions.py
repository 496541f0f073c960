"""A function in a result is the program's own, but only if nothing tells them apart."""

import sys
from collections.abc import Iterator
from typing import Any

import pytest

from parallelz.serialize import payload
from parallelz.serialize.namespace.injected import InjectedGlobals, use_injected_globals

SHARED_CELL = """
def make():
    step = 1
    def change():
        nonlocal step
        step = 2
    return lambda x: x + step, change
f, change = make()
"""


def script(source: str) -> dict[str, Any]:
    names: dict[str, Any] = {"__name__": "__main__"}
    exec("import functools\n" + source, names)
    return names


@pytest.fixture(autouse=True)
def _own_namespace() -> Iterator[None]:
    before = use_injected_globals(InjectedGlobals({}))
    yield
    use_injected_globals(before)


def load_in(names: dict[str, Any], pickled: payload.Payload) -> Any:
    use_injected_globals(InjectedGlobals(names))
    return payload.load(*pickled)


@pytest.mark.parametrize(
    "source",
    [
        "def f(x): return x + 1",
        "f = lambda x, pair=(1, 2.5): x[1:2]",
        "@functools.cache\ndef f(x): return f(x - 1) if x else 0",
        "@functools.singledispatch\ndef f(x): return x",
    ],
)
def test_a_later_run_gets_its_own_function_although_the_lines_have_moved(source):
    stored = payload.dump([script(source)["f"]])
    later = script("\n\n" + source)
    before = later.copy()
    assert load_in(later, stored)[0] is later["f"]
    assert later == before


@pytest.mark.parametrize(
    ("stored", "present"),
    [
        ("def f(x): return x + 1", "def f(x): return x + 2"),
        ("def f(x, k=1): return x + k", "def f(x, k=1.0): return x + k"),
        ("def f(x): return x + 1\nf.unit = 'm'", "def f(x): return x + 1\nf.unit = 'km'"),
        ("def f(x, k=[1]): return x + k[0]",) * 2,
        ("@functools.cache\ndef f(x): return x + 1", "@functools.cache\ndef f(x): return x"),
        (SHARED_CELL, SHARED_CELL),
    ],
    ids=["code", "default", "attribute", "mutable default", "cached code", "shared variable"],
)
def test_a_function_that_may_differ_arrives_as_it_was_stored(stored, present):
    earlier, later = script(stored), script(present)
    own = later["f"]
    [loaded] = load_in(later, payload.dump([earlier["f"]]))
    assert loaded is not own
    assert repr(loaded(1)) == "2"
    assert later["f"] is own


def test_a_sentinel_and_a_lambda_open_after_their_module_has_gone(tmp_path, monkeypatch):
    (path := tmp_path / "marks_of_lab.py").write_text("NONE = object()\nhalf = lambda x: x / 2")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    module = __import__("marks_of_lab")
    stored = payload.dump([module.NONE, module.half, module.NONE])
    assert payload.load(*stored) == [module.NONE, module.half, module.NONE]
    del sys.modules["marks_of_lab"]
    path.unlink()
    first, half, last = load_in({}, stored)
    assert (first is last, half(3)) == (True, 1.5)
