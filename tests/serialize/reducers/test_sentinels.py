"""Objects that are only compared by identity are the same for all that arrives."""

import sys
from collections import OrderedDict
from pathlib import Path
from typing import Any

import pytest

from parallelz.serialize import payload
from parallelz.serialize.functions.cache import DefinitionCache
from parallelz.serialize.functions.definitions import FunctionTable
from parallelz.serialize.reducers import sentinels

PROGRAM = """
def helper(x=MISSING): return x is MISSING
def f(): return helper()
def g(x): return helper(), x is MISSING
"""


needs_3_15 = pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")


@pytest.fixture(autouse=True)
def _none_is_known(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sentinels, "_known", OrderedDict())
    monkeypatch.setattr(sentinels, "_names", {})


@pytest.mark.parametrize(
    "made", ["object()", pytest.param("sentinel('MISSING')", marks=needs_3_15)]
)
def test_each_function_and_argument_has_the_same_sentinel(
    made: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    main: dict[str, Any] = {"__name__": "__main__"}
    exec(f"MISSING = {made}{PROGRAM}", main)
    cache, table = DefinitionCache(), FunctionTable({"__name__": "__main__"})
    call = payload.dump((main["MISSING"],))
    definitions = [cache.definition_of(main[name]) for name in "fg"]
    monkeypatch.setattr(sentinels, "_known", OrderedDict())  # as on an engine
    for each in definitions:
        table.define(each.digest, each.name, *each.payload)
    f, g = (table.find(each.digest).resolve() for each in definitions)
    assert f() is True
    arguments: Any = payload.load(*call)
    assert g(*arguments) == (True, True)


def test_a_sentinel_comes_back_as_itself() -> None:
    sentinel = object()
    assert payload.load(*payload.dump([sentinel])) == [sentinel]


def test_no_module_is_imported_for_its_sentinel(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "gaps_of_lab.py").write_text("GAP = object()")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    own = __import__("gaps_of_lab").GAP
    pickled = payload.dump([own])
    monkeypatch.setattr(sentinels, "_known", OrderedDict())  # as on an engine
    assert payload.load(*pickled) == [own]
    del sys.modules["gaps_of_lab"]
    copy = payload.load(*pickled)
    assert "gaps_of_lab" not in sys.modules
    __import__("gaps_of_lab")
    later = payload.load(*pickled)
    del sys.modules["gaps_of_lab"]
    assert later == copy


def test_old_sentinels_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sentinels, "KEPT_COUNT_MAX", 2)
    kept = [object() for _ in range(5)]
    payload.dump(kept)
    assert len(sentinels._known) == 2
    assert len(sentinels._names) == 2


@needs_3_15
def test_only_the_named_sentinels_of_the_script_are_copied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    own = eval("sentinel('GAP', repr='<gap>')", {"__name__": "__main__"})
    imported = eval("sentinel('GAP')", vars(payload))
    monkeypatch.setattr(payload, "GAP", imported, raising=False)
    pickled = payload.dump([own, imported])
    assert payload.load(*pickled) == [own, imported]
    monkeypatch.setattr(sentinels, "_known", OrderedDict())  # as on an engine
    arrived: Any = payload.load(*pickled)
    assert (arrived[0].__name__, repr(arrived[0]), arrived[1]) == ("GAP", "<gap>", imported)
