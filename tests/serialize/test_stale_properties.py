"""Whatever a program changes, an engine computes with its present state.

Functions and classes are sent once, and again only if something has changed to which they
refer. Here, random programs change something before each call. An engine that has seen all
earlier calls must then return the same as a new one.
"""

from __future__ import annotations

import itertools
import os
import sys
from collections.abc import Iterator
from types import ModuleType

import pytest
from helpers_stale import Engine, Program
from hypothesis import given, settings
from hypothesis import strategies as st

PROGRAMS_COUNT = int(os.environ.get("PARALLELZ_PROGRAMS", settings().max_examples))

START = """
import abc, enum, functools, types
from dataclasses import dataclass, field
import numpy as np

def show(*args): return args
def decorate(function): return functools.wraps(function)(lambda *args: [function(*args)])
def enclose(value): return lambda: value

v, w = [1], 2
class C:
    table = np.zeros(2)
    def get(self): return v
class D(C): pass
def f(): return v, g, C()
def g(x=w): return x, D
"""

DEFINITIONS = [
    "def {f}(): return {a}, {n}",
    "def {f}(): return [(lambda: {a})() for _ in 'ab']",
    "def {f}(x={a}, *, y={b}): return x, y",
    "def {f}(): return {f}.extra\n{f}.extra = {a}",
    "{f} = enclose({a})",
    "{f} = decorate(lambda: {a})",
    "{f} = functools.partial(show, {a}, {n})",
    "{f} = {C}().get",
    "@functools.cache\ndef {f}(): return {a}, {n}",
    "class {C}:\n  table = [{a}]\n  def get(self): return self.table, {n}",
    "class {C}:\n  def __init__(self): self.x = {a}\n  def get(self): return {b}",
    "class {C}:\n  __slots__ = 'x'\n  def __init__(self): self.x = {a}\n  get = decorate({f})",
    "class {C}:\n  size = property(lambda self: {a})\n  def get(self): return self.size",
    "class {C}:\n  @classmethod\n  def get(cls): return {a}, cls.__name__",
    "class {C}(D):\n  def get(self): return super().get(), {n}",
    "class {C}(abc.ABC):\n  get = functools.partialmethod(show, {a})",
    "class M(type):\n  size = {a}\nclass {C}(metaclass=M):\n  def get(self): return M.size",
    "@dataclass\nclass {C}:\n  x: int = {n}\n  y: list = field(default_factory=lambda: [{a}])",
    "class {C}(enum.Enum):\n  ONE = {n}\n  def get(self): return {a}",
    "{v} = {n}",
    "{v} = [{a}, {n}]",
    "{v} = {{'x': {a}}}",
    "{v} = ({a}, [{n}])",
    "{v} = np.arange({n})",
    "{v} = np.zeros(200_000); {v}[-1] = {n}; {w} = {v}[:]",
    "{v} = {C}()",
    "{v} = types.SimpleNamespace(x={a})",
    "{v} = types.ModuleType('made_here'); {v}.x = {a}",
]

CHANGES = [
    "del {a}",
    "{a}, {b} = {b}, {a}",
    "len = {n}",
    "{f}.__code__ = (lambda: {n}).__code__",
    "{f}.__defaults__ = ({n},)",
    "{f}.__kwdefaults__['y'] = {a}",
    "{f}.__closure__[0].cell_contents = {a}",
    "{f}.extra = {a}",
    "{C}.table = {a}",
    "{C}.table[0] = {n}",
    "{C}.get = lambda self: {a}",
    "{C}.get.__code__ = (lambda self: {n}).__code__",
    "{C}.get.__defaults__ = ({n},)",
    "{C}.get.extra = {n}",
    "{C}.__bases__ = (C,)",
    "{C}.more = {a}",
    "del {C}.get",
    "type({C}).size = {a}",
    "{v}[0] = {n}",
    "{v}[-1] = {a}",
    "{v}['x'] = {a}",
    "{v}.append({a})",
    "{v}.x = {a}",
    "{v}.__class__ = {C}",
]

CALLS = [
    "f, ()",
    "{f}, ()",
    "(lambda: ({a}, {b})), ()",
    "{C}, ()",
    "show, ({a}, [{C}()])",
    "(lambda x: (x, {a})), ({b},)",
]


NAMES = [
    {"f": f, "C": kind, "v": v, "w": "vw".replace(v, ""), "a": a, "b": b, "n": n}
    for f, kind, v, a, b, n in itertools.product("fg", "CD", "vw", "fgCDvw", "fgCDvw", (3, 4))
]


def lines(templates: list[str]) -> st.SearchStrategy[str]:
    """Return lines of code with random names and numbers in them."""
    return st.builds(
        lambda template, names: template.format_map(names),
        st.sampled_from(templates),
        st.sampled_from(NAMES),
    )


TURNS = st.lists(
    st.tuples(st.integers(0, 1), lines(DEFINITIONS) | lines(CHANGES), lines(CALLS)),
    min_size=2,
    max_size=12,
)


@pytest.fixture(scope="module")
def engines() -> Iterator[tuple[Engine, Engine]]:
    made = Engine(), Engine()
    yield made
    for each in made:
        each.end()


@pytest.fixture(autouse=True)
def _main() -> Iterator[None]:
    before: ModuleType = sys.modules["__main__"]
    yield
    sys.modules["__main__"] = before


@settings(max_examples=PROGRAMS_COUNT)
@given(turns=TURNS)
def test_an_engine_computes_with_the_present_state(
    engines: tuple[Engine, Engine], turns: list[tuple[int, str, str]]
) -> None:
    """Two programs with the same names take turns."""
    lasting, new = engines
    lasting.run(None)
    programs = Program("one-", START), Program("two-", START)
    for number, change, call in turns:
        program = programs[number]
        try:
            program.run(change)
            first = program.message(call, is_first=True)
        except Exception:  # noqa: BLE001 - random programs have errors
            continue
        new.run(None)
        result, expected = lasting.run(program.message(call)), new.run(first)
        assert result == expected or expected is None
