"""The searches through the user's code do no work twice, which matters in large checkouts."""

import gc
import importlib
import sys
from collections import Counter

import pytest

from parallelz.serialize.module_state import reached
from parallelz.serialize.modules import user_modules
from parallelz.serialize.modules.bundles import Source
from parallelz.serialize.modules.program_settings import ProgramSettings

SHAPES = """
import numpy

class Shape:
    def __init__(self): pass
    def unnamed(self): pass

class Plain(Shape): pass
class Called(Shape): pass
class Array(Shape, numpy.ndarray): pass

many = [type(f"Shape{n}", (Shape,), {"__module__": __name__})() for n in range(15)]
"""


@pytest.fixture
def shapes(tmp_path, monkeypatch):
    (tmp_path / "many_shapes.py").write_text(SHAPES)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("many_shapes")
    del sys.modules["many_shapes"]


def test_a_base_class_is_not_listed_for_each_subclass(shapes, monkeypatch):
    counts, attributes_of_class = Counter(), reached.attributes_of_class

    def counted(kind):
        counts[kind] += 1
        return attributes_of_class(kind)

    monkeypatch.setattr(reached, "attributes_of_class", counted)
    reached.Reached(shapes.many)
    assert counts[shapes.Shape] == counts[type(shapes.many[0])] > 0


def test_each_kind_of_subclass_adds_its_members_of_a_shared_base(shapes):
    def names_from(*roots):
        return {each.__name__ for each in reached.Reached(roots).functions}

    assert names_from(shapes.Plain()) == set()
    assert names_from(shapes.Plain(), shapes.Called) == {"__init__"}
    assert "unnamed" in names_from(shapes.Plain(), shapes.Called, shapes.Array)


def test_the_collector_pauses_only_during_the_search(shapes):
    states = []

    class Watched(reached.Reached):
        def _visit(self, value):
            states.append(gc.isenabled())
            return super()._visit(value)

    Watched(shapes.many)
    assert set(states) == {False}
    assert gc.isenabled()


def test_asking_for_the_owner_of_a_module_reads_no_settings(shapes, monkeypatch):
    reads = []
    user_modules.current(), user_modules.current()  # the first may import modules
    monkeypatch.setattr(ProgramSettings, "have_changed", lambda _: reads.append(None))
    assert user_modules.is_own(shapes.__name__)
    assert not reads
    user_modules.current()
    assert reads


@pytest.mark.parametrize("others", [[], ["helper"]])
def test_sources_are_scanned_only_while_another_package_may_be_found(monkeypatch, others):
    scanned, words_in = [], user_modules.words_in
    texts = {"checkout": "import helper"} | dict.fromkeys(others, "pass")
    sources = {
        name: Source("a.py", b"", text, is_package=False) for name, text in texts.items()
    }
    modules = user_modules.UserModules(sources, frozenset(), {}, {})
    monkeypatch.setattr(user_modules, "words_in", lambda k: scanned.append(k) or words_in(k))
    assert modules.with_users(["helper"]) == ({"checkout", "helper"} if others else set())
    assert scanned == ["import helper"] * len(others)
