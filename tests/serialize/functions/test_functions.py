from __future__ import annotations

import ctypes
import functools
import importlib
import json
import math
import os.path
import random
import secrets
import subprocess
import sys
import threading
import traceback
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from parallelz import LoadBalancedView
from parallelz.client.wire.outgoing.definitions import Definitions
from parallelz.errors import SerializationError, UnknownFunction, UnmetDependency
from parallelz.ids import Digest
from parallelz.protocol.known_definitions import KnownDefinitions, SentDefinitions
from parallelz.serialize import payload
from parallelz.serialize.by_value import class_states
from parallelz.serialize.conditions import depend
from parallelz.serialize.exceptions import describe
from parallelz.serialize.functions import object_graph
from parallelz.serialize.functions.cache import DefinitionCache
from parallelz.serialize.functions.definitions import FunctionTable, Named, named_definition
from parallelz.serialize.modules.user_modules import is_own
from parallelz.serialize.namespace.injected import (
    InjectedGlobals,
    current_injected_globals,
    use_injected_globals,
)
from parallelz.serialize.reducers.code import PYTHON
from parallelz.serialize.references import Reference, resolve_references


class Client:
    """A user's __main__ and what makes definitions of its functions."""

    def __init__(self, code: str = "", owner: str = "") -> None:
        self.main: dict[str, Any] = {"__name__": "__main__"}
        self.cache = DefinitionCache(owner=owner)
        self.run(code)

    def run(self, code: str) -> None:
        exec(code, self.main)

    def digest_of(self, name: str) -> Digest:
        return self.cache.definition_of(self.main[name]).digest


class Engine:
    def __init__(self) -> None:
        self.namespace: dict[str, Any] = {}
        self.table = FunctionTable(self.namespace)

    def take(self, client: Client, function: str | Callable[..., Any]) -> Callable[..., Any]:
        if isinstance(function, str):
            function = client.main[function]
        definition = client.cache.definition_of(function)
        parts = [part.digest for part in definition.parts]
        for part in definition.parts:
            self.table.define(part.digest, part.name, *part.payload)
        self.table.define(definition.digest, definition.name, *definition.payload, parts)
        return self.table.find(definition.digest).resolve()


@pytest.fixture(autouse=True)
def _namespace_of_this_process() -> Any:
    before = use_injected_globals(InjectedGlobals({}))
    yield
    use_injected_globals(before)


@pytest.fixture
def engine() -> Engine:
    return Engine()


@pytest.mark.parametrize("function", [json.dumps, os.path.join, json.JSONEncoder.encode])
def test_a_function_of_a_module_goes_by_name(function: Any, engine: Engine) -> None:
    client = Client()
    assert engine.take(client, function) is function
    assert Named.__name__.encode() in client.cache.definition_of(function).payload.data


def test_a_function_can_be_named_without_importing_it(engine: Engine) -> None:
    definition = named_definition("colorsys", "rgb_to_hsv")
    assert definition == named_definition("colorsys", "rgb_to_hsv")
    engine.table.define(definition.digest, definition.name, *definition.payload)
    assert engine.table.find(definition.digest).resolve()(1, 1, 1) == (0.0, 0.0, 1)


def test_a_module_that_the_engine_lacks_is_an_error_of_the_task_each_time(
    engine: Engine,
) -> None:
    definition = named_definition("no_such_module_here", "f")
    engine.table.define(definition.digest, definition.name, *definition.payload)
    for _ in range(2):
        with pytest.raises(ModuleNotFoundError, match="no_such_module_here"):
            engine.table.find(definition.digest).resolve()


def test_a_function_of_main_has_the_engines_namespace_as_its_globals(engine: Engine) -> None:
    f = engine.take(Client("def f(x): return a + b + x"), "f")
    assert f.__globals__ is engine.namespace
    engine.namespace.update(a=1, b=2)
    assert f(27) == 30


def test_helpers_modules_classes_and_small_values_come_along(engine: Engine) -> None:
    client = Client(
        "import math as m\n"
        "LIMIT = 10\n"
        "class Scale:\n"
        "    def by(self, x): return x * LIMIT\n"
        "def even(n): return n == 0 or odd(n - 1)\n"
        "def odd(n): return n != 0 and even(n - 1)\n"
        "def f(x): return (m.floor(x), Scale().by(x), even(4), [LIMIT for _ in 'a'])\n"
    )
    assert engine.take(client, "f")(2.5) == (2, 25.0, True, [10])
    assert engine.namespace["even"].__globals__ is engine.namespace


def test_a_value_that_stays_at_home_is_not_replaced_by_an_earlier_one(engine: Engine) -> None:
    client = Client("x = 1\ndef f(): return x\ndef g(): return x + 1\n")
    assert engine.take(client, "f")() == 1
    assert engine.take(client, "g")() == 2
    client.run("import threading; x = threading.Lock()")
    with pytest.raises(NameError, match="name 'x' is not defined") as caught:
        engine.take(client, "f")()
    info, _ = describe(caught.value)
    assert "the client did not send its 'x', because it cannot be pickled" in info.traceback
    engine.namespace["x"] = 5  # as by a push
    assert engine.take(client, "f")() == 5


def test_defaults_closure_attributes_and_names_come_along(engine: Engine) -> None:
    client = Client(
        "def make(k):\n"
        "    def f(x, y=2, *, z=3):\n"
        "        'doc'\n"
        "        return (x, y, z, k, f.tag)\n"
        "    f.tag = 't'\n"
        "    return f\n"
        "f = make(4)\n"
    )
    f = engine.take(client, "f")
    assert f(1) == (1, 2, 3, 4, "t")
    assert (f.__qualname__, f.__doc__) == ("make.<locals>.f", "doc")


def test_a_name_that_the_program_has_deleted_is_gone(engine: Engine) -> None:
    client = Client("x = 1\ndef f(): return x\nclass Model:\n  def get(self): return x")
    assert engine.take(client, "f")() == 1
    client.run("del x\ndef g(): return Model().get()")
    for name in ("f", "g"):
        with pytest.raises(NameError, match="'x'"):
            engine.take(client, name)()
    engine.namespace["x"] = 5  # as by a push
    assert engine.take(client, "f")() == 5


def test_a_name_that_the_user_set_on_the_engine_wins(engine: Engine) -> None:
    client = Client("def helper(): return 'client'\ndef f(): return helper()")
    engine.namespace["helper"] = lambda: "engine"
    assert engine.take(client, "f")() == "engine"
    del engine.namespace["helper"]
    assert engine.take(client, "f")() == "client"
    engine.namespace["helper"] = lambda: "engine again"
    assert engine.take(client, "f")() == "engine again"


def test_what_another_program_has_set_replaces_no_value_of_this_one(engine: Engine) -> None:
    injected_globals = current_injected_globals()
    injected_globals.serve("first")
    engine.namespace.update(x=1, y=1)
    code = "import threading\nx = 2\ndef f(): return x\ndef g(): return y\n"
    client = Client(code)
    assert engine.take(client, "f")() == 1  # it wants its own on the engine
    injected_globals.serve("second")
    for value in (2, 3):
        assert (engine.take(client, "f")(), engine.take(client, "g")()) == (value, 1)
        client.run("x = 3")
    client.run("x = threading.Lock()")
    with pytest.raises(NameError, match="'x'"):
        engine.take(client, "f")()
    injected_globals.unshadow()  # as before a pull
    assert engine.namespace["x"] == 1
    client.run("x = 4")
    assert engine.take(client, "f")() == 4
    injected_globals.claim(["x"])
    engine.namespace["x"] = 1  # as by a push
    assert engine.take(client, "f")() == 1
    injected_globals.serve("first")
    assert engine.take(client, "f")() == 4  # because that program has set it last


def test_values_that_cover_others_go_with_their_program(engine: Engine) -> None:
    injected_globals = current_injected_globals()
    injected_globals.serve("first")
    engine.namespace["x"] = 1
    injected_globals.serve("second")
    assert engine.take(Client("x = 2\ndef f(): return x"), "f")() == 2
    injected_globals.serve("first")
    assert engine.namespace["x"] == 1
    assert engine.take(Client("x = 2\ndef f(): return x"), "f")() == 1


def test_a_task_that_assigns_to_a_name_sets_it_for_all(engine: Engine) -> None:
    injected_globals = current_injected_globals()
    injected_globals.serve("first")
    engine.namespace["x"] = 1
    injected_globals.serve("second")
    engine.take(Client("x = 2\ndef f():\n  global x\n  x += 5"), "f")()
    injected_globals.serve("first")
    assert engine.namespace["x"] == 7


def test_the_last_output_at_a_prompt_is_that_of_the_client(engine: Engine) -> None:
    engine.namespace.update(_=1, Out={1: 1})
    client = Client("_ = 2; Out = {1: 3}\ndef f(): return _, Out[1]")
    assert engine.take(client, "f")() == (2, 3)
    current_injected_globals().unshadow()
    assert engine.namespace["_"] == 1


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("k = 1\ndef f(): return k", "k = 2"),
        ("k = [1]\ndef f(): return k[0]", "k[0] = 2"),
        ("def g(): return 1\ndef f(): return g()", "def g(): return 2"),
        ("def h(): return 1\ndef g(): return h()\ndef f(): return g()", "def h(): return 2"),
        ("def g(x=1): return x\ndef f(): return g()", "g.__defaults__ = (2,)"),
        ("def g(): return 1\ndef f(): return g()", "g.__code__ = (lambda: 2).__code__"),
        ("def f(x=1): return x", "f.__defaults__ = (2,)"),
        ("def f(*, x=1): return x", "f.__kwdefaults__['x'] = 2"),
        ("def f(x=[1]): return x[0]", "f.__defaults__[0][0] = 2"),
        ("def f(): return f.tag\nf.tag = 1", "f.tag = 2"),
        ("def make(k): return lambda: k\nf = make(1)", "f.__closure__[0].cell_contents = 2"),
        ("def make(k): return lambda: k\nf = make(1)", "f = make(2)"),
        ("class K:\n  def m(self): return 1\ndef f(): return K().m()", "K.m = lambda self: 2"),
        ("def f(): return abs(-1)", "abs = lambda x: 2"),
        ("class K: v = 1\nk = K()\ndef f(): return k.v", "k.v = 2"),
    ],
)
def test_redefining_anything_takes_effect_at_the_next_call(
    before: str, after: str, engine: Engine
) -> None:
    client = Client(before)
    assert engine.take(client, "f")() == 1
    client.run(after)
    assert engine.take(client, "f")() == 2


def test_a_large_value_is_sent_once_whoever_reads_it(engine: Engine) -> None:
    client = Client(
        "import numpy as np\ndata, k = np.ones(200_000), 1\n"
        "def f(): return data[0] + k\ndef g(): return data[0] * 2\n"
    )
    first = client.cache.definition_of(client.main["f"])
    client.run("k = 2")
    second, other = (client.cache.definition_of(client.main[name]) for name in "fg")
    assert len({first.digest, second.digest, other.digest}) == 3
    assert first.parts[0].digest == second.parts[0].digest == other.parts[0].digest
    assert second.payload.nbytes < 100_000
    assert engine.take(client, "f")() == 3
    client.run("data[0] = 5")
    assert engine.take(client, "f")() == 7
    assert engine.take(client, "g")() == 10
    assert engine.take(client, depend(client.main["f"])(client.main["g"]))() == 10


FUNCTOOLS = """
import functools, contextlib

@functools.lru_cache(maxsize=7)
def fib(n): return n if n < 2 else fib(n - 1) + fib(n - 2)

fast = functools.cache(abs)

@functools.singledispatch
def size(value): return 1

@size.register(list)
@size.register(tuple)
def size_of_items(value): return sum(map(size, value))

class Run:
    @functools.cached_property
    def total(self): return size([1, (2, 3)])
    @functools.lru_cache
    def times(self, n): return n * self.total
    @functools.singledispatchmethod
    def of(self, x): return "any"
    @of.register
    def _(self, x: int): return "int"

@contextlib.contextmanager
def opened(): yield "open"

def entered():
    with opened() as state: return state
"""


@pytest.mark.parametrize(
    ("code", "result"),
    [
        (
            "fib(30), fib.cache_parameters()['maxsize'], fib.cache_info().currsize",
            (832040, 7, 7),
        ),
        ("fib.__wrapped__.__name__, fib.__name__", ("fib", "fib")),
        ("fast(-3)", 3),
        ("size([1, (2, [3])]), size.__name__, sorted(map(str, size.registry))[0]", None),
        ("Run().total, Run().times(2), Run().of(1), Run().of('')", (3, 6, "int", "any")),
        ("entered()", "open"),
    ],
)
def test_what_functools_returns_works_as_here(
    code: str, result: object, engine: Engine
) -> None:
    client = Client(FUNCTOOLS)
    client.run(f"def f(): return {code}")
    assert engine.take(client, "f")() == (result or client.main["f"]())
    assert "_GeneratorContextManager" not in engine.namespace


@pytest.mark.parametrize(
    "code",
    [
        "def count(seen=[]): seen.append(1); return len(seen)",
        "count = (lambda seen: lambda: seen.append(1) or len(seen))([])",
        """
def counter():
    seen = 0
    def add():
        nonlocal seen
        seen += 1
        return seen
    return add
count = counter()""",
        """
def solver():
    calls = 0
    def solve():
        def step():
            nonlocal calls
            calls += 1
        step()
        return calls
    return solve
count = solver()""",
        "def add(seen): seen.append(1); return len(seen)\ncount = partial(add, [])",
        """
class Counter:
    seen = 0
    def add(self):
        self.seen += 1
        return self.seen
count = Counter().add""",
        """
class Grid:
    def __init__(self): self.cells = np.zeros(10_000)
    def __call__(self):
        self.cells[0] += 1
        return self.cells[0]
count = Grid()""",
    ],
)
def test_a_task_does_not_see_how_an_earlier_one_changed_its_function(
    code: str, engine: Engine
) -> None:
    client = Client("from functools import partial; import numpy as np\n" + code)
    definition = client.cache.definition_of(client.main["count"])
    engine.table.define(definition.digest, definition.name, *definition.payload)
    assert [engine.table.find(definition.digest).resolve()() for _ in range(3)] == [1, 1, 1]


def test_global_values_stay_when_a_function_is_unpickled_again(engine: Engine) -> None:
    client = Client("known = {}\ndef f(x, own=[]): known[x] = x; return len(known)")
    assert engine.take(client, "f")(1) == 1
    assert engine.table.find(client.digest_of("f")).resolve()(2) == 2


@pytest.mark.parametrize(
    ("make", "change", "look"),
    [
        ("[]", "it.append(1)", "len(it)"),
        ("{'n': 0}", "it['n'] += 1", "it['n']"),
        ("Counter()", "it.n += 1", "it.n"),
        ("(np.zeros(3), Counter())[1]", "it.n += 1", "it.n"),
    ],
)
def test_functions_share_what_they_change_until_their_program_has_something_new(
    make: str, change: str, look: str, engine: Engine
) -> None:
    code = (
        "import numpy as np\nclass Counter: n = 0\n"
        f"it = {make}\ndef count(): {change}\ndef look(): return {look}\n"
    )
    client, other = Client(code), Client(code, owner="other")
    for number in range(3):
        engine.take(client, "count")()
        assert engine.take(client, "look")() == number + 1
        assert engine.take(other, "look")() == 0
    client.run(f"it = {make}")
    assert engine.take(client, "look")() == 0
    engine.take(client, "count")()
    client.run(f"{change}\n" * 5)
    assert engine.take(client, "look")() == 5


def test_what_a_function_has_kept_is_forgotten_if_it_or_a_helper_changes(
    engine: Engine,
) -> None:
    client = Client(
        "known, state = {}, {}\n"
        "def rule(x): return x + 1\n"
        "def f(x):\n"
        "    if x not in known: known[x] = rule(x)\n"
        "    return known[x]\n"
        "def prepare(): state['scale'] = 3\n"
        "def use(x): return x * state['scale']\n"
    )
    engine.take(client, "prepare")()
    assert (engine.take(client, "f")(1), engine.take(client, "use")(1)) == (2, 3)
    client.run("def rule(x): return x + 100\ndef use(x): return 2 * x * state['scale']")
    assert (engine.take(client, "f")(1), engine.take(client, "use")(1)) == (101, 6)


def test_a_function_among_global_values_is_always_the_present_one(engine: Engine) -> None:
    client = Client("def make(k): return lambda: k\nit = [make(1)]\ndef f(): return it[0]()")
    assert engine.take(client, "f")() == 1
    client.run("it[0].__closure__[0].cell_contents = 2")
    assert engine.take(client, "f")() == 2


def test_an_object_of_an_installed_module_is_that_of_the_engine(engine: Engine) -> None:
    client = Client("from os import environ as env, environ\ndef f(): return environ")
    assert engine.take(client, "f")() is os.environ


def test_an_object_submits_its_own_method_though_it_has_a_client(engine: Engine) -> None:
    code = (
        "class Run:\n"
        "    def __init__(self, view): self.view, self.scale = view, 3\n"
        "    def work(self, x): return x * self.scale\n"
        "    def ask(self): return self.view.targets\n"
    )
    client = Client(code)
    client.main["run"] = run = client.main["Run"](LoadBalancedView.__new__(LoadBalancedView))
    client.run("def by_name(x): return run.work(x)\ndef itself(): return run")
    assert engine.take(client, run.work)(2) == 6
    assert engine.take(client, "by_name")(3) == 9
    with pytest.raises(AttributeError, match=r"this LoadBalancedView .* create a Client\(\)"):
        engine.take(client, run.ask)()
    there = payload.load(*payload.dump(engine.take(client, "itself")()))
    assert repr(there.view) == "<LoadBalancedView that was not sent>"  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("code", "where"),
    [
        (
            "class Run:\n  def f(self): pass\nrun = Run(); run.lock = lock; f = run.f",
            "self.lock",
        ),
        ("f = functools.partial(sum, [0, lock])", "[0][1]"),
        ("f = functools.partial(sum, start=lock)", "start="),
    ],
)
def test_what_keeps_a_function_from_being_sent_is_named(code: str, where: str) -> None:
    client = Client(f"import functools, threading\nlock = threading.Lock()\n{code}")
    with pytest.raises(SerializationError) as caught:
        client.digest_of("f")
    assert f", {where}: cannot pickle" in str(caught.value)


def test_arrays_in_a_global_list_are_read_only(engine: Engine) -> None:
    client = Client("import numpy as np\nit = [np.zeros(3)]\ndef f(): it[0][0] = 1")
    with pytest.raises(ValueError, match="read-only"):
        engine.take(client, "f")()


@pytest.mark.timeout(20)
def test_functions_with_caches_that_call_each_other_are_pickled_once(engine: Engine) -> None:
    names = "abcdef"
    calls = " + ".join(f"{name}(n - 1)" for name in names)
    functions = (f"@functools.cache\ndef {name}(n): return n and {calls}\n" for name in names)
    client = Client("import functools\n" + "".join(functions) + "kept = {'a': a}\n")
    client.run("def f(n): return kept['a'](n) + a(n)")
    assert engine.take(client, "f")(5) == 0


def test_a_function_with_a_cache_can_be_called_itself(engine: Engine) -> None:
    client = Client(FUNCTOOLS)
    client.run("fib(5)")
    taken: Any = engine.take(client, "fib")
    assert taken.cache_info().currsize == 0
    assert taken(10) == 55
    assert engine.take(client, "size")([1, 2]) == 2


@pytest.mark.parametrize(
    "draw", [random.random, random.gauss, np.random.rand, np.random.normal]
)
def test_a_method_that_can_be_imported_goes_by_name(draw: Any, engine: Engine) -> None:
    assert payload.load(*payload.dump(draw)) is draw
    assert engine.take(Client(), draw) is draw
    assert engine.take(Client(), lambda: draw)() is draw


def test_the_functions_of_secrets_can_be_sent(engine: Engine) -> None:
    assert engine.take(Client(), secrets.choice)([5]) == 5


def test_what_refers_to_the_generator_of_a_module_refers_to_that_of_the_engine() -> None:
    hidden = np.random.mtrand._rand  # type: ignore[attr-defined]
    assert payload.load(*payload.dump([hidden, {1}]))[0] is hidden  # type: ignore[index]


@pytest.mark.parametrize(
    "code",
    [
        "rng = np.random.default_rng(1)\ndef f(): return rng.normal()",
        "rng = np.random.RandomState(1)\ndef f(): return rng.normal()",
        "rng = random.Random(1)\ndef f(): return rng.random()",
        "def f(rng=random.Random(1)): return rng.random()",
        "def make(rng): return lambda: rng.random()\nf = make(random.Random(1))",
    ],
)
def test_a_generator_that_each_engine_gets_a_copy_of_is_warned_of(code: str) -> None:
    client = Client(f"import random\nimport numpy as np\n{code}")
    with pytest.warns(UserWarning, match="random generator 'rng'") as warned:
        Definitions(list).of(client.main["f"])
    assert warned[0].filename == __file__
    instead = "the module random" if "random.Random(" in code else "parallelz.rng()"
    assert f"{instead} in the task instead" in str(warned[0].message)
    assert "pass seed= to map" in str(warned[0].message)


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("f = np.random.default_rng(1).normal", "self"),
        ("f = random.Random(1).gauss", "self"),
        ("f = partial(max, random.Random(1))", "argument 0"),
        ("f = partial(max, key=random.Random(1))", "key"),
        ("f = Walk().step", "self.rng"),
        ("f = partial(Walk().step, 1)", "self.rng"),
        ("walk = Walk()\ndef f(): return walk.step()", "walk.rng"),
    ],
)
def test_a_copied_generator_is_warned_of_wherever_the_function_has_it(
    code: str, name: str
) -> None:
    client = Client(
        "import random\nimport numpy as np\nfrom functools import partial\n"
        "class Walk:\n"
        "    def __init__(self): self.rng = np.random.default_rng(1)\n"
        "    def step(self): return self.rng.normal()\n"
        f"{code}"
    )
    with pytest.warns(UserWarning, match=f"random generator '{name}'"):
        Definitions(list).of(client.main["f"])


@pytest.mark.parametrize(
    "code",
    [
        "f = random.gauss",
        "f = np.random.normal",
        "f = random.SystemRandom().random",
        "rng = random.SystemRandom()\ndef f(): return rng.random()",
    ],
)
def test_a_generator_that_draws_other_numbers_on_each_engine_is_not_warned_of(
    code: str,
) -> None:
    client = Client(f"import random\nimport numpy as np\n{code}")
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        Definitions(list).of(client.main["f"])


@pytest.fixture
def own_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Return the file of a module of the user's own, which can be imported as ``own_walks``."""
    (tmp_path / "own_walks.py").write_text(
        "import random\nimport numpy as np\n"
        "fixed, free = np.random.default_rng(1), np.random.default_rng()\n"
        "old, old_free = np.random.RandomState(1), np.random.RandomState()\n"
        "plain = random.Random(1)\n"
        "plain_free = random.Random()\n"
        "late = random.Random()\n"
        "late.seed(1)\n"
        "def step(): return fixed.normal()\n"
        "def old_step(): return old.normal()\n"
        "def plain_step(): return plain.random()\n"
        "def late_step(): return late.random()\n"
        "def free_step(): return free.normal() + old_free.normal() + plain_free.random()\n"
        "def walk(): return step() + step()\n"
        "class Walk:\n    def go(self): return walk()\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path / "own_walks.py"
    sys.modules.pop("own_walks", None)


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("f = own_walks.step", "own_walks.fixed"),
        ("f = own_walks.old_step", "own_walks.old"),
        ("f = own_walks.plain_step", "own_walks.plain"),
        ("f = own_walks.late_step", "own_walks.late"),
        ("f = own_walks.walk", "own_walks.fixed"),
        ("def f(): return own_walks.walk()", "own_walks.fixed"),
        ("def f(): return own_walks.fixed.normal()", "own_walks.fixed"),
        ("from own_walks import Walk\ndef f(): return Walk().go()", "own_walks.fixed"),
        ("f = own_walks.free_step", None),
        ("def f(): return own_walks.free_step()", None),
    ],
)
def test_a_generator_that_a_module_makes_from_a_fixed_seed_is_warned_of(
    code: str, name: str | None, own_module: Path
) -> None:
    client = Client(f"import own_walks\n{code}")
    with warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always")
        Definitions(list).of(client.main["f"])
    assert [str(each.message).split("'")[1] for each in told] == ([name] if name else [])


def test_a_module_that_was_reloaded_takes_effect_at_the_next_call(own_module: Path) -> None:
    client = Client("import own_walks\ndef f(): return own_walks.free_step()")
    before = client.digest_of("f")
    assert client.digest_of("f") == before
    own_module.write_text("def free_step(): return 2")
    importlib.reload(client.main["own_walks"])
    assert client.digest_of("f") != before


def test_a_module_in_the_place_of_another_one_is_noticed(
    own_module: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (own_module.parent / "own_others.py").write_text("def one(): return 1")
    client = Client("import own_walks")
    assert is_own("own_walks")
    del sys.modules["own_walks"]
    client.run("import own_others")
    assert is_own("own_others")
    assert not is_own("own_walks")
    del sys.modules["own_others"]


@pytest.mark.parametrize(
    "code",
    [
        "def f(x): return len(x)",
        "import math\nK = (1, 'a')\ndef g(): return math.pi\ndef f(x=1): return g(), K",
        "data = {'mutable': [1, 2]}\ndef f(): return data",
        "def make(k): return lambda: k\nf = make({1: 2})",
    ],
)
def test_the_same_function_has_the_same_digest_so_it_is_sent_once(code: str) -> None:
    client = Client(code)
    digests = {client.digest_of("f") for _ in range(3)}
    assert len(digests) == 1
    client.cache = DefinitionCache()
    assert client.digest_of("f") in digests


def test_functions_made_again_and_again_of_the_same_code_are_the_same() -> None:
    client = Client("def make(k): return lambda x: x + k")
    first, second, other = (client.main["make"](k) for k in (1, 1, 2))
    assert first is not second
    digests = [client.cache.definition_of(f).digest for f in (first, second, other)]
    assert digests[0] == digests[1] != digests[2]


def test_two_clients_with_different_helpers_of_one_name_get_their_own(engine: Engine) -> None:
    code = "def helper(): return {0}\ndef f(): return helper() + {0}"
    one, two = Client(code.format(1)), Client(code.format(10))
    for _ in range(2):
        assert engine.take(one, "f")() == 2
        assert engine.take(two, "f")() == 20


def test_a_function_inside_arguments_behaves_the_same(engine: Engine) -> None:
    client = Client("def helper(): return a\ndef f(): return helper()")
    sent = payload.dump((1, ({"f": client.main["f"]},), {}))
    arrived = payload.load(*sent)
    assert isinstance(arrived, tuple)
    f = arrived[1][0]["f"]
    assert f.__globals__ is engine.namespace
    engine.namespace["a"] = 5
    assert f() == 5


@pytest.mark.parametrize("code", ["def f(): pass", "class f:\n    def g(self): pass"])
def test_another_version_of_python_refuses_compiled_code(
    code: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would crash or compute something else. A balanced task finds another engine."""
    sent = payload.dump(Client(code).main["f"]).data
    monkeypatch.setattr(class_states, "_sent", {})  # from here on, this is the engine
    version = PYTHON.replace("3.", "4.")
    with pytest.raises(
        UnmetDependency, match=rf"Python {version} compiled .* Python {PYTHON} "
    ):
        payload.load(sent.replace(PYTHON.encode(), version.encode()))
    payload.load(sent)


def test_what_stays_at_home_is_a_name_error_with_a_hint(engine: Engine) -> None:
    f = engine.take(
        Client("import threading\ndata = threading.Lock()\ndef f(): return data"), "f"
    )
    with pytest.raises(NameError) as caught:
        f()
    info, _ = describe(caught.value)
    assert "the client did not send its 'data', because it cannot be pickled" in info.traceback
    engine.namespace["data"] = "pushed"
    assert f() == "pushed"


HELP = [1, 2]


def helper_of_this_module(x: int) -> int:
    return x + len(HELP)


def test_a_lambda_of_another_module_does_not_see_the_users_names(engine: Engine) -> None:
    client = Client()
    engine.namespace.update(math="the user's", helper_of_this_module="too")
    f = engine.take(client, lambda x: helper_of_this_module(math.floor(x)) + np.int64(HELP[0]))
    assert f(1.5) == 4
    assert f.__globals__ is not engine.namespace
    assert "np" not in engine.namespace


def test_what_imports_from_c_finds_the_builtins_in_such_a_function(engine: Engine) -> None:
    taken = engine.take(Client(), lambda: 1)
    assert taken.__globals__ is not engine.namespace
    assert "__builtins__" in taken.__globals__


def test_functions_of_one_module_still_share_their_globals(engine: Engine) -> None:
    def inner() -> int:
        return len(HELP)

    def outer() -> Any:
        return HELP, inner

    arrived = engine.take(Client(), outer)
    assert arrived()[1].__globals__ is arrived.__globals__


class Adder:
    def __init__(self, k: int) -> None:
        self.k = k

    def __call__(self, x: int) -> int:
        return self.k + x

    def method(self, x: int) -> int:
        return self.k * x


@pytest.mark.parametrize(
    ("function", "result"),
    [
        (Adder(3), 8),
        (Adder(3).method, 15),
        (functools.partial(pow, 2), 32),
        (functools.partial(lambda k, x: k + x, 1), 6),
        (float, 5.0),
        (math.sqrt, math.sqrt(5)),
        (np.negative, -5),
    ],
    ids=["object", "method", "partial", "partial of a lambda", "type", "built-in", "ufunc"],
)
def test_any_callable_can_be_sent(function: Any, result: float, engine: Engine) -> None:
    assert engine.take(Client(), function)(5) == result


def test_a_function_that_cannot_be_sent_says_which_part_of_it() -> None:
    lock = threading.Lock()

    def guarded() -> Any:
        return lock

    with pytest.raises(
        SerializationError, match="function guarded, variable 'lock' of guarded"
    ):
        DefinitionCache().definition_of(guarded)


def test_tracebacks_show_the_users_own_lines(
    engine: Engine, tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = tmp_path / "script.py"
    script.write_text("\n\ndef f(x):\n    y = 1\n    return y / x  # my line\n")
    client = Client()
    client.main["__file__"] = str(script)
    exec(compile(script.read_text(), str(script), "exec"), client.main)
    f = engine.take(client, "f")
    script.write_text("# changed since\n" * 20)
    with pytest.raises(ZeroDivisionError) as caught:
        f(0)
    text = "".join(traceback.format_exception(caught.value))
    assert f'{script}", line 5, in f\n    return y / x  # my line' in text


@pytest.mark.process
@pytest.mark.parametrize("way", [[], ["-c", "import runpy, sys; runpy.run_path(sys.argv[1])"]])
def test_a_script_in_another_process_sends_what_works_here(
    engine: Engine, tmp_path: Any, way: list[str]
) -> None:
    script = tmp_path / "client.py"
    script.write_text(
        "import sys, math\n"
        "from parallelz.serialize.functions.cache import DefinitionCache\n"
        "class Box:\n"
        "    def __init__(self, x): self.x = x\n"
        "def helper(x): return Box(math.floor(x))\n"
        "def f(x): return helper(x).x + a\n"
        "definition = DefinitionCache().definition_of(f)\n"
        "assert not definition.payload.buffers\n"
        "sys.stdout.buffer.write(definition.payload.data)\n"
    )
    command = [sys.executable, *way, str(script)]
    data = subprocess.run(command, capture_output=True, check=True).stdout
    engine.table.define(Digest(b"1"), "f", data)
    engine.namespace["a"] = 10
    assert engine.table.find(Digest(b"1")).resolve()(2.5) == 12


def test_a_reference_stands_for_what_the_engine_has() -> None:
    namespace: dict[str, object] = {"a": [1, 2], "n": math}
    args = (Reference("a"), [Reference("a[1]")], (1, Reference("n.pi")), 5, [[Reference("a")]])
    kwargs = {"k": {"x": Reference("a")}, "y": Reference("a")}
    arrived = payload.load(*payload.dump((args, kwargs)))
    assert isinstance(arrived, tuple)
    resolved, named = resolve_references(*arrived, namespace)
    assert resolved[:4] == ([1, 2], [2], (1, math.pi), 5)
    assert resolved[0] is namespace["a"]
    assert resolved[4] == [[Reference("a")]], "only the first level"
    assert named == {"k": {"x": [1, 2]}, "y": [1, 2]}
    with pytest.raises(NameError, match="missing"):
        resolve_references((Reference("missing"),), {}, namespace)


def test_a_reference_can_be_the_function_and_is_looked_up_at_each_call(engine: Engine) -> None:
    engine.namespace["g"] = lambda: 1
    assert engine.take(Client(), Reference("g"))() == 1  # type: ignore[arg-type]
    engine.namespace["g"] = lambda: 2
    assert engine.take(Client(), Reference("g"))() == 2  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="made of a str"):
        Reference(3)  # type: ignore[arg-type]


def test_a_function_found_when_its_task_arrives_outlives_its_eviction(engine: Engine) -> None:
    client = Client("def f(): return 1")
    digest = client.digest_of("f")
    engine.table.define(digest, "f", *client.cache.definition_of(client.main["f"]).payload)
    found = engine.table.find(digest)
    for number in range(600):
        engine.table.define(Digest(b"%d" % number), "", b"")
        engine.table.find(Digest(b"%d" % number))
    with pytest.raises(UnknownFunction, match=digest.hex()):
        engine.table.find(digest)
    assert found.resolve()() == 1


@given(st.lists(st.integers(0, 9), max_size=60), st.integers(1, 6))
def test_both_ends_of_a_connection_remember_the_same_definitions(
    numbers: list[int], length_max: int
) -> None:
    sent = SentDefinitions(length_max)
    known: KnownDefinitions[int] = KnownDefinitions(length_max)
    for number in numbers:
        digest = Digest(bytes([number]))
        if not sent.has(digest):
            sent.add(digest)
            known.put(digest, number)
        assert known.get(digest) == number
        assert list(known) == list(sent)
        assert len(list(known)) <= length_max


@given(
    st.lists(st.tuples(st.integers(0, 9), st.frozensets(st.integers(10, 14))), max_size=60),
    st.integers(1, 6),
    st.integers(1, 40),
)
def test_both_ends_remember_the_same_large_values(
    tasks: list[tuple[int, frozenset[int]]], length_max: int, nbytes_max: int
) -> None:
    sent = SentDefinitions(length_max, nbytes_max)
    known: KnownDefinitions[int] = KnownDefinitions(length_max, nbytes_max)
    for number, numbers in tasks:
        parts = [(Digest(bytes([part])), part) for part in sorted(numbers)]
        digest = Digest(bytes([number, *sorted(numbers)]))
        if not sent.has(digest):
            for part in sent.add(digest, number, parts):
                known.put(part, part[0], part[0])
            assert all(part in known for part, _ in parts)
            known.put(digest, number, number, [part for part, _ in parts])
        assert known.get(digest) == number
        assert all(part in known for part, _ in parts)
        assert list(known) == list(sent)
        nbytes = sum(known.look_up(each) for each in known)
        assert len(list(known)) <= max(length_max, 1 + len(parts))
        assert nbytes <= max(nbytes_max, number + sum(size for _, size in parts))


def test_both_ends_agree_when_all_definitions_are_sent_before_the_next_task() -> None:
    sent = SentDefinitions(length_max=4)
    known: KnownDefinitions[str] = KnownDefinitions(length_max=4)
    data = Digest(b"data")
    for name in (b"f", b"g"):  # two functions that read the same data
        for part in sent.add(Digest(name), parts=[(data, 1)]):
            known.put(part, "data")
        known.put(Digest(name), "function", parts=[data])
    assert list(known) == list(sent)
    for name in (b"h", b"i"):
        assert not sent.has(Digest(name))
        sent.add(Digest(name))
        known.put(Digest(name), "function")
        known.get(Digest(name))
    assert sent.has(Digest(b"g"))
    assert known.get(Digest(b"g")) == "function"


@given(
    st.lists(st.integers(0, 9), max_size=30),
    st.lists(st.integers(0, 9), max_size=30),
    st.integers(1, 6),
)
def test_nothing_is_missing_after_earlier_tasks_were_sent_again(
    earlier: list[int], later: list[int], length_max: int
) -> None:
    known: KnownDefinitions[int] = KnownDefinitions(length_max)
    known.keeps_all = True
    for number in sorted(set(earlier)):
        known.put(Digest(bytes([number])), number)
    half = len(earlier) // 2
    assert [known.get(Digest(bytes([number]))) for number in earlier[:half]] == earlier[:half]
    known.forget_again()
    assert [known.get(Digest(bytes([number]))) for number in earlier[half:]] == earlier[half:]
    sent = SentDefinitions(length_max)
    for number in later:
        digest = Digest(bytes([number]))
        if not sent.has(digest):
            sent.add(digest)
            known.put(digest, number)
        assert known.get(digest) == number
    assert len(list(known)) <= max(length_max, 0 if later else 10)


def test_a_functions_namespace_is_main_on_a_client() -> None:
    before = use_injected_globals(InjectedGlobals(sys.modules["__main__"].__dict__))
    assert current_injected_globals().namespace is sys.modules["__main__"].__dict__
    use_injected_globals(before)


def test_what_c_code_imports_is_found_from_a_function_by_value() -> None:
    def importer() -> object:
        return globals()["__builtins__"]

    assert importer.__module__ not in ("__main__", "__mp_main__")
    sent = payload.load(*payload.dump(importer))
    assert callable(sent)
    assert sent() is not None


@pytest.mark.parametrize("missing", ["nothing", "memfd_create", "memory"])
def test_each_task_has_its_own_copy_of_an_argument_that_came_over_a_socket(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, missing: str
) -> None:
    if missing == "memfd_create":
        monkeypatch.delattr(os, "memfd_create", raising=False)
    elif missing == "memory":
        open_nothing = functools.partial(os.open, os.devnull + "/missing", os.O_RDONLY)
        monkeypatch.setattr(os, "memfd_create", lambda _: open_nothing(), raising=False)
    data, buffers = payload.dump(np.ones(200_000))
    engine.table.define(Digest(b"a"), "a", data, [bytes(memoryview(each)) for each in buffers])
    argument = engine.table.find(Digest(b"a"))
    for _ in range(3):
        array: Any = argument.copy()
        assert array[0] == 1
        assert not array.flags.writeable
        ctypes.memset(array.ctypes.data, 0, array.itemsize)  # as code in C does that ignores it


TALLY = """
import functools
START = 0
class Tally:
    def __init__(self):
        self.seen = []
    def __reduce__(self):
        return started, (), vars(self)
def started():
    made = Tally()
    made.start = START
    return made
def add(tally, x):
    tally.seen.append(x)
    return tally.start, tally.seen
def holding():
    seen = []
    def add(tally, x):
        seen.append(x)
        return tally.start, seen
    return add
"""


@pytest.mark.parametrize(
    ("callable_", "is_code_kept"),
    [
        ("functools.partial(add, Tally())", True),
        ("functools.partial(holding(), Tally())", False),
    ],
)
def test_each_task_gets_a_fresh_object_without_unpickling_its_code_again(
    engine: Engine, callable_: str, is_code_kept: bool
) -> None:
    client = Client(f"{TALLY}\nf = {callable_}")
    made = [engine.take(client, "f")]
    digest = client.digest_of("f")
    client.run("START = 5\ndef other(): return START")
    for number in range(3):
        assert made[-1](number) == (0, [number])
        assert engine.take(client, "other")() == 5
        made.append(engine.table.find(digest).resolve())
    functions = {id(each.func) for each in made}
    assert (len(functions) == 1) is is_code_kept


@pytest.mark.parametrize(
    ("value", "change"),
    [
        *(
            ("[3, 1, 2]", f"b.{call}")
            for call in ("pop()", "remove(b[0])", "clear()", "sort()")
        ),
        *(("[3, 1, 2]", line) for line in ("b[k:] = [0]", "del b[k:]", "c = b; c += [0]")),
        ("[3, 1, 2]", "heapq.heappop(b)"),
        ("[3, 1, 2]", "getattr(b, 'reverse')()"),
        ("{1: [2, 3]}", "b[1].pop()"),
        ("{1, 2}", "b -= {1}"),
        ("collections.deque([1, 2])", "b.rotate()"),
        ("io.StringIO('one')", "b.read(1)"),
    ],
)
@pytest.mark.parametrize("body", ["pass", "k = 0; {}"])
def test_a_redefined_function_does_not_get_what_the_old_one_left(
    value: str, change: str, body: str, engine: Engine
) -> None:
    look = "b.tell()" if "StringIO" in value else "repr(b)"
    source = "def f(k=1):\n global b\n left = " + look + "\n {}\n return left"
    client = Client(f"import collections, heapq, io\nb = {value}\n{source.format(change)}")
    old = engine.take(client, "f")
    first = old()
    assert old() != first
    client.run(source.format(body.format(change)))
    assert engine.take(client, "f")() == first


def test_redefining_a_reader_keeps_what_another_function_has_stored(engine: Engine) -> None:
    client = Client("import numpy as np\nb = []\nfill = lambda: b.extend([1, 2, 3])")
    engine.take(client, "fill")()
    for source, expected in [
        ("def f():\n total = 0\n for x in b: total += x\n return total", 6),
        ("def f(): return np.sqrt(np.max(b) + b.count(1))", 2),
        ("def f(): return len(b)", 3),
        ("f = lambda: b[0]", 1),
        ("f = lambda: b.pop()", 3),
    ]:
        client.run(source)
        assert engine.take(client, "f")() == expected


@pytest.mark.parametrize(
    ("value", "change", "look"),
    [
        ("iter([1, 2])", "for _ in b: break", "operator.length_hint(b)"),
        ("types.SimpleNamespace(x=1)", "b.__setattr__('x', 2)", "b.x"),
        ("[0.5] * 200_000", "heapq.heappop(b)", "len(b)"),
        ("[0.5] * 200_000", "sum(b.pop() for _ in 'ab')", "len(b)"),
    ],
)
def test_redefining_an_indirect_writer_resets_the_value(value, change, look, engine) -> None:
    client = Client(f"import heapq, operator, types\nb = {value}\ndef f():\n {change}")
    engine.take(client, "f")()
    client.run(f"def f(): return {look}")
    assert engine.take(client, "f")() == client.main["f"]()


def test_redefining_a_writer_resets_a_large_value_for_all_functions(engine: Engine) -> None:
    client = Client("b = [0.5] * 200_000\ndef f(): b[:1] = [1]\ndef g(): return b[:2]")
    engine.take(client, "f")()
    assert engine.take(client, "g")() == [1, 0.5]
    client.run("def f(): b[1] = 2")
    engine.take(client, "f")()
    assert engine.take(client, "g")() == [0.5, 2]


@pytest.mark.parametrize(
    ("body", "is_copied"),
    [("big.append(1)", True), ("[big.pop() for _ in 'a']", True), ("{}[0] = big[0]", False)],
)
def test_a_large_closure_is_copied_only_for_code_that_changes_it(engine, body, is_copied):
    client = Client(f"def make(big):\n def f():\n  {body}\n  return big\n return f")
    client.run("f = make([0.5] * 200_000)")
    first = engine.take(client, "f")()
    second = engine.table.find(client.cache.definition_of(client.main["f"]).digest).resolve()()
    assert (first is not second) == is_copied
    assert len(first) == len(second)


LARGE_TABLE = """
class Row:
    factor = 1
    def __init__(self, number): self.number = number
table = {k: [k, Row(k)] for k in range(40_000)}
shift = 0
def work(k):
    return table[k][0] + table[k][1].number * table[k][1].factor + shift
"""


@pytest.mark.parametrize(
    ("edit", "is_pickled_again", "expected"),
    [
        ("", False, 3),
        ("table[1][0] = 10", True, 12),
        ("table[1][1].number = 20", True, 22),
        ("table[1] = [5, Row(5)]", True, 11),
        ("Row.factor = 7", True, 9),
        ("table = {k: [0, Row(0)] for k in range(40_000)}", True, 1),
    ],
)
def test_a_large_global_is_pickled_again_only_after_its_own_change(
    monkeypatch, edit, is_pickled_again, expected
) -> None:
    client, engine = Client(LARGE_TABLE), Engine()
    assert engine.take(client, "work")(1) == 2
    client.run(f"shift = 1\n{edit}")
    pickled, dump_linked = [], object_graph.dump_linked

    def noting(pickler, file, value, links):
        pickled.append(id(value))
        dump_linked(pickler, file, value, links)

    monkeypatch.setattr(object_graph, "dump_linked", noting)
    assert engine.take(client, "work")(1) == expected
    assert (id(client.main["table"]) in pickled) == is_pickled_again
