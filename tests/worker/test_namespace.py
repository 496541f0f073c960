"""The engine's names: a mapping with attributes, and the module ``__main__``."""

from __future__ import annotations

import json
import pickle
import sys
from collections.abc import Iterator

import pytest

from parallelz.engine import startup
from parallelz.engine.options import EngineOptions
from parallelz.serialize.namespace import injected
from parallelz.worker.namespace import Main


@pytest.fixture
def main() -> Iterator[Main]:
    before = sys.modules["__main__"]
    yield Main()
    sys.modules["__main__"] = before


def test_names_are_items_and_attributes(main: Main) -> None:
    names = main.namespace
    names.a = 1
    names["b"] = names.a + 1
    assert (names.b, "a" in names, main.names["a"]) == (2, True, 1)
    del names.a
    assert "a" not in names


def test_namespace_is_a_dictionary_also_for_code_in_c(main: Main) -> None:
    names = main.namespace
    names.a = 1
    assert isinstance(names, dict)
    exec("b = a + 1\nlater = lambda: b", names)
    assert eval("later() * 2", {}, names) == 4
    assert main.names["b"] == 2
    assert names.copy() == {**names} == dict(names) == main.names
    assert type(names.copy()) is dict
    assert (names | {"a": 5})["a"] == 5
    assert ({"a": 5} | names)["a"] == 1
    names |= {"c": 3}
    assert main.names["c"] == 3
    assert json.loads(json.dumps(names, default=repr))["a"] == 1
    assert "{a}".format_map(names) == "1"


def test_missing_name_says_which(main: Main) -> None:
    with pytest.raises(AttributeError, match="'nothing'"):
        _ = main.namespace.nothing
    with pytest.raises(AttributeError, match="'nothing'"):
        del main.namespace.nothing
    assert not hasattr(main.namespace, "nothing")


def test_classes_made_on_the_engine_can_be_pickled(main: Main) -> None:
    exec("class A: pass", main.names)
    instance = main.names["A"]()  # type: ignore[operator]
    assert type(pickle.loads(pickle.dumps(instance))) is main.names["A"]


def test_namespace_itself_cannot_be_sent_and_says_so(main: Main) -> None:
    with pytest.raises(TypeError, match="cannot be sent"):
        pickle.dumps(main.namespace)


def test_clear_lets_others_prepare_while_the_names_are_still_there(main: Main) -> None:
    main.names["x"] = 1
    seen: list[bool] = []
    main.before_clear.append(lambda: seen.append("x" in main.names))
    main.clear()
    assert seen == [True]
    assert "x" not in main.names


def test_clear_restores_the_names_of_the_startup_for_all_programs(
    main: Main, monkeypatch: pytest.MonkeyPatch
) -> None:
    injected_globals = injected.InjectedGlobals(main.names)
    monkeypatch.setattr(injected, "_current", injected_globals)
    monkeypatch.setattr(startup, "initial_names", {"mpi_rank": 3})
    startup.run_startup(main, EngineOptions(startup_code="device = mpi_rank % 2"))
    injected_globals.serve("one")
    main.names.update(device=0, later=1)
    main.clear()
    injected_globals.serve("two")
    injected_globals.inject({"device": "of the program"})
    assert [main.names.get(name) for name in ("mpi_rank", "device", "later")] == [3, 1, None]
