"""Large values are read once and in C, and each change in them is still noticed."""

import pickle
import sys
import types
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from parallelz.serialize import mutable_members
from parallelz.serialize.by_value.digests import read
from parallelz.serialize.by_value.pickler import ByValuePickler
from parallelz.serialize.functions.cache import DefinitionCache
from parallelz.serialize.functions.definitions import FunctionTable
from parallelz.serialize.namespace.injected import InjectedGlobals, use_injected_globals

Names = dict[str, Any]

PROGRAM = """
from collections import *
from datetime import *
from types import SimpleNamespace
import networkx as nx, numpy as np, pandas as pd

OPTIONS = {}
Pair = namedtuple("Pair", "a b")

class Item:
    def __init__(self, a):
        self.a = a
    def size(self):
        return len(self.a) + len(OPTIONS)

class Slotted:
    __slots__ = ("a", "b")
    def __init__(self, a):
        self.a = a

class Custom(Item):
    def __getstate__(self):
        return {"a": list(self.a)}

class Zone(tzinfo):
    pass

def closure(table):
    return lambda: len(table) + len(OPTIONS)

def graph(count):
    made = nx.path_graph(count)
    made.nodes, made.edges, made.adj  # it keeps these views
    return made
"""
FUNCTIONS = ["lambda: len(V) + len(OPTIONS)", "closure(V)", "Item(V).size"]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Iterator[Names]:
    monkeypatch.setitem(sys.modules, "__main__", main := types.ModuleType("__main__"))
    exec(PROGRAM, vars(main))
    before = use_injected_globals(InjectedGlobals({}))
    yield vars(main)
    use_injected_globals(before)


@pytest.mark.parametrize(
    ("value", "change"),
    [
        ("[[1, 2], [3]]", "V[1].insert(0, V[0].pop())"),
        ("[{}, {1: 2}]", "V[0][1] = V[1].pop(1)"),
        ("[[0], [0]]", "V[1] = V[0]"),
        ("[[0]] * 2", "V[1] = [0]"),
        ("{'a': (1, 0.0)}", "V['a'] = (1, -0.0)"),
        ("[(1, 2), (3, [4])]", "V[1][1].clear()"),
        ("(*range(2000), [])", "V[-1].append(1)"),
        ("['x' * 100_000] * 100", "V[-1] = 'y'"),
        ("[{1}, {2}]", "V[1].add(3)"),
        ("deque([1, 2])", "V.rotate()"),
        ("OrderedDict(a=1, b=1)", "V.move_to_end('a')"),
        ("defaultdict(list)", "V.default_factory = set"),
        ("Counter('aab')", "V['a'] += 1"),
        ("SimpleNamespace(a=[])", "V.a.append(1)"),
        ("[Pair(1, [])]", "V[0].b.append(1)"),
        ("{Item(1): 2}", "next(iter(V)).a = 3"),
        ("[Slotted(1)]", "V[0].b = V[0].a; del V[0].a"),
        ("Custom([[1], [2]])", "V.a[1].append(3)"),
        ("[datetime(2020, 1, 1, tzinfo=Zone())]", "V[0].tzinfo.name = 'here'"),
        ("[np.zeros(2) for _ in range(40)]", "V[39][1] = 1"),
        ("pd.DataFrame({'a': ['x', 'y']}, dtype=object)", "V.iloc[1, 0] = 'z'"),
        ("pd.DataFrame({'a': ['x', []]})", "V.iloc[1, 0].append(1)"),
        ("graph(5)", "V.edges[3, 4]['weight'] = 2"),
        # These two words have the same CRC-32.
        ("['plumless']", "V[0] = 'buckeroo'"),
        ("np.array([b'plumless'])", "V[0] = b'buckeroo'"),
    ],
)
def test_a_change_is_noticed_for_engines_and_for_forks(
    names: Names, value: str, change: str
) -> None:
    exec(f"V = {value}\ndef f(): return V", names)
    cache, digest = DefinitionCache(), read(names["V"]).digest
    first = cache.definition_of(names["f"])
    assert cache.known(names["f"]) is first
    assert read(names["V"]).digest == digest
    exec(change, names)
    assert cache.definition_of(names["f"]).digest != first.digest
    assert read(names["V"]).digest != digest


def count_lines(run: Callable[[], object]) -> int:
    """Return how many lines of Python a function executes."""
    count, before = 0, sys.gettrace()

    def trace(*_: object) -> Any:
        nonlocal count
        count += 1
        return trace

    sys.settrace(trace)
    try:
        run()
    finally:
        sys.settrace(before)
    return count


@pytest.mark.parametrize("function", FUNCTIONS)
@pytest.mark.parametrize(
    "value",
    [
        "{str(k): [k, (k, 0.5)] for k in range(N)}",
        "tuple((k, str(k)) for k in range(N))",
        "pd.DataFrame({'a': list(map(str, range(N)))}, dtype=object)",
        "graph(N)",
    ],
)
def test_no_python_code_runs_for_each_part(names: Names, value: str, function: str) -> None:
    def send() -> None:
        definition, table = DefinitionCache().definition_of(names["f"]), FunctionTable({})
        for each in (*definition.parts, definition):
            table.define(each.digest, "f", *each.payload, [k.digest for k in each.parts])
        assert table.find(definition.digest).resolve()() == names["N"]
        read(names["V"])

    counts = []
    for size in (2000, 2000, 12_000):  # the first run fills caches
        exec(f"N = {size}\nV = {value}\nf = {function}", names)
        counts.append(count_lines(send))
    assert counts[2] - counts[1] < 5000


@pytest.mark.parametrize("function", FUNCTIONS)
def test_a_large_value_is_pickled_once_for_each_state(
    names: Names, function: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    exec(f"V = [Slotted(0), *map(Item, range(40_000))]\nf = {function}", names)
    passes, original = [], ByValuePickler.reducer_override

    def reduce(pickler: ByValuePickler, obj: object) -> object:
        if obj is names["V"][0]:
            passes.append(obj)
        return original(pickler, obj)

    monkeypatch.setattr(ByValuePickler, "reducer_override", reduce)
    cache = DefinitionCache()
    for count in (1, 2):
        names["V"][-1].a = count
        sent = cache.definition_of(names["f"])
        assert cache.definition_of(names["f"]) is sent
        assert len(passes) == count
    nbytes = sum(each.payload.nbytes for each in (sent, *sent.parts))
    assert nbytes < 2 * len(pickle.dumps(names["V"]))


def test_equal_values_have_equal_digests_wherever_they_lie(
    names: Names, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a value whose pickling creates objects would be sent again with each call."""
    kept, digests = [], set()
    for is_traversed in (mutable_members._is_memo_traversed(), False):
        monkeypatch.setattr(mutable_members, "_is_memo_traversed", is_traversed.__bool__)
        exec("V = [bytes(2**20), Custom([[k] for k in range(20_000)])]", names)
        kept.append(names["V"])
        (part,) = DefinitionCache().definition_of(eval("lambda: V", names)).parts
        digests.add(part.digest)
    assert len(digests) == 1
