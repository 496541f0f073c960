"""Annotations and the objects of `typing` travel, are cached, and take nothing else along."""

import pickle
import sys
import types

import pytest
from helpers_stale import Engine, Program

from parallelz.serialize import payload
from parallelz.serialize.fingerprints.calls import CallKeys

START = """
import abc, dataclasses, enum, functools, inspect, os, sys, threading, types, typing
from dataclasses import dataclass
from typing import get_type_hints as hints
UNRELATED = os.urandom(100_000)
"""
LABELLED = """
class A(int, enum.Enum):
    def __new__(cls, value, label):
        member = int.__new__(cls, value)
        member._value_, member.label = value, label
        return member
    X = 1, {!r}
"""

PROGRAMS = [  # the oldest Python, a program, and an expression that must be true on the engine
    (11, "def f(x: int, *y: list[str]) -> None: ...", "hints(f)['y'] == list[str]"),
    (11, "class A: x: int\ndef f(a: A | None): ...", "hints(f)['a'].__args__[0] is A"),
    (
        11,
        "class A:\n class B: x: float",
        "(A.B.__qualname__, hints(A.B)) == ('A.B', {'x': float})",
    ),
    (11, "@dataclass\nclass A: x: int", "str(inspect.signature(A)) == '(x: int) -> None'"),
    (11, "class A(typing.TypedDict): x: int", "hints(A) == {'x': int}"),
    (11, "A = typing.TypedDict('A', {'x': int})\nclass B(A): y: str", "len(hints(B)) == 2"),
    (11, "class A(enum.Enum): X = 1; Y = 1", "A['Y'] is A.X and len(A) == 1"),
    (
        11,
        "class A(enum.Flag): N = 0; X = 1; Y = 2; B = 3",
        "(A.X | A.Y).name + A(0).name == 'BN'",
    ),
    (11, "class A(enum.IntFlag): X = 11; Y = 37", "A.Y == 37 and A(11) is A.X"),
    (
        11,
        "class A(enum.Enum):\n X = 1, 2\n def __init__(s, m, r): s.mass = m\nA.X.next = A.X",
        "A.X.next.mass == 1 and A((1, 2)) is A.X",
    ),
    (11, LABELLED.format("one"), "A(1).label == 'one' and A.X + 1 == 2"),
    (11, "class A(typing.NamedTuple): x: int", "hints(A) == {'x': int} and A(1).x"),
    (11, "class A(typing.Protocol): x: int", "hints(A) == {'x': int}"),
    (11, "class A: x: int\nclass B(A): pass", "not inspect.get_annotations(B) and hints(B)"),
    (11, "V = list[int]\ndef f(x: 'V', UNRELATED: 'int'): ...", "hints(f)['x'] == list[int]"),
    (
        11,
        "class B: x: 'os.PathLike'\nclass A: b: list['B']",
        "hints(hints(A)['b'].__args__[0])",
    ),
    (11, "class A: __annotations__ = property(lambda self: 5)", "A.__annotations__.fget(0)"),
    (11, "@functools.cache\ndef f(x: int): ...", "hints(f) == {'x': int}"),
    (11, "def f(x: int): ...", "functools.wraps(f)(lambda: 1).__annotations__ == {'x': int}"),
    (
        11,
        "class W:\n def __init__(s, f): functools.update_wrapper(s, f)\n"
        "class A(abc.ABC):\n @W\n def f(self, x: int): ...",
        "hints(A.f) == {'x': int}",
    ),
    (
        11,
        "def f(x: typing.Annotated[int, lambda: 5]): ...",
        "f.__annotations__['x'].__metadata__[0]()",
    ),
    (
        11,
        "def f(x: threading.Lock(), y: int): ...",
        "[*map(type, f.__annotations__.values())] == [str, type]",
    ),
    (11, "Id = typing.NewType('Id', int)\ndef f(x: Id): ...", "hints(f)['x'] is Id and Id(1)"),
    (
        11,
        "Id = typing.NewType('Id', int)",
        "(repr(Id), Id.__supertype__) == ('__main__.Id', int)",
    ),
    (11, "P = typing.ParamSpec('P')\ndef f(*a: P.args): ...", "hints(f)['a'].__origin__ is P"),
    (11, "S = typing.TypeVarTuple('S')\nclass A(typing.Generic[*S]): ...", "A[int, str]()"),
    (
        11,
        "T = typing.TypeVar('T', int, str, covariant=True)",
        "T.__covariant__ and T.__constraints__",
    ),
    (
        12,
        "type V = list[float]\n@dataclass\nclass A: x: V",
        "hints(A)['x'] is V and V.__value__",
    ),
    (12, "type V = int", "(V.__name__, V.__module__) == ('V', '__main__')"),
    (
        12,
        "type Tree[T] = T | list[Tree[T]]",
        "Tree.__value__.__args__[0] is Tree.__type_params__[0]",
    ),
    (12, "type V = Undefined", "V.__name__ == 'V'"),
    (12, "class A[T: A, *S, **P]: ...", "A.__type_params__[0].__bound__ is A"),
    (12, "class A[T: Undefined]: ...", "A[int]()"),
    (12, "def f[T: (int, str)](x: T): ...", "hints(f)['x'].__constraints__ == (int, str)"),
    (12, "def f[T, **P](*x: P.args): return T", "f() is f.__type_params__[0]"),
    (13, "class A[T, U = int]: ...", "A[str].__args__ == (str, int)"),
    (13, "T = typing.TypeVar('T', default=int)", "T.__default__ is int"),
    (14, "@dataclass\nclass A: next: A | None = None", "hints(A)['next'] == A | None and A()"),
    (14, "@dataclass(slots=True)\nclass A: x: list[Undefined[1]]", "A(1).x"),
    (14, "class A(typing.NamedTuple): x: Undefined", "A(1).x"),
    (14, "class A(typing.TypedDict): x: Undefined", "A(x=1)"),
    (14, "class A:\n def f(self) -> B: ...\nclass B(A): ...", "hints(B.f)['return'] is B"),
    (14, "def f(x: Undefined, y: int): ...", "f.__annotations__['y'] is int"),
    (14, "def f(x: 1 / 0): return 1", "f(0)"),
    (14, "def f():\n class A: x: Undefined\n type B = Undefined\n return A", "f()"),
    (14, "class A(abc.ABC):\n @functools.cache\n def f(s) -> Undefined: return 1", "A().f()"),
]


@pytest.fixture(scope="module")
def engine():
    made = Engine()
    yield made
    made.end()


@pytest.fixture(autouse=True)
def _main(monkeypatch):
    monkeypatch.setitem(sys.modules, "__main__", sys.modules["__main__"])


def key_of(program):
    return CallKeys(program.module.task, lambda _: None, {}).digest


@pytest.mark.parametrize(
    ("source", "claim"), [each[1:] for each in PROGRAMS if sys.version_info.minor >= each[0]]
)
def test_a_task_sees_what_the_program_sees(engine, source, claim):
    text = f"{START}{source}\ndef task(): return bool({claim})"
    program = Program("one-", text)
    key, message = key_of(program), program.message("task, ()")
    engine.run(None)
    assert engine.run(message) == ["partial", None, True]
    assert len(pickle.dumps(tuple(message))) < 50_000
    assert not program.message("task, ()").definitions
    assert key_of(Program("two-", text)) == key


@pytest.fixture
def _only_here(monkeypatch):
    module = types.ModuleType("only_here")
    module.__spec__ = sys.__spec__
    module.Table = type("Table", (), {"__module__": "only_here"})
    monkeypatch.setitem(sys.modules, "only_here", module)


@pytest.mark.usefixtures("_only_here")
def test_an_annotation_needs_no_module_on_the_engine(engine):
    program = Program("one-", "import only_here\ndef f(x: only_here.Table): ...")
    message = program.message("(lambda: f.__annotations__['x']), ()")
    assert engine.run(message)[2] == "only_here.Table"


@pytest.mark.usefixtures("_only_here")
@pytest.mark.parametrize(
    ("source", "kind"),
    [
        ("class A(only_here.Table): ...", "str"),
        ("class A:\n def go(self, a: 'A'): return only_here, UNRELATED", "type"),
        ("class A:\n def go(self): return UNRELATED\nA.go.__annotations__['x'] = A", "type"),
    ],
)
def test_a_class_that_only_an_annotation_names_takes_nothing_along(engine, source, kind):
    program = Program("one-", f"{START}import only_here\n{source}\ndef f(x: A = 1): return x")
    message = program.message("f, ()")
    engine.run(None)
    assert engine.run(message)[2] == 1
    assert len(pickle.dumps(tuple(message))) < 50_000
    reader = "(lambda g: type(g.__annotations__['x']).__name__), (f,)"
    assert engine.run(program.message(reader))[2] == kind


def test_a_class_that_came_as_an_annotation_gets_its_globals_when_it_is_used(engine):
    program = Program(
        "one-", "N = 5\nclass A:\n def go(s): return N\ndef f(a: A): return a.go()"
    )
    engine.run(None)
    assert engine.run(program.message("f, (A(),)"))[2] == 5


@pytest.mark.usefixtures("_only_here")
@pytest.mark.parametrize("value", ["threading.Lock()", "only_here.Table()"])
def test_a_member_arrives_without_the_attributes_that_cannot_travel(engine, value):
    source = f"import only_here\nclass A(enum.Enum): X = 1\nA.X.bad, A.X.good = {value}, 5"
    message = Program("one-", START + source).message(
        "(lambda: [A.X.good, hasattr(A.X, 'bad')]), ()"
    )
    assert engine.run(message)[2] == ["list", 5, False]


def test_a_class_that_cannot_be_pickled_arrives_as_its_name(engine):
    program = Program("one-", START + "class A: lock = threading.Lock()\ndef f(x: A): ...")
    assert engine.run(program.message("(lambda: f.__annotations__['x']), ()"))[2] == "A"


CHANGES = [  # the oldest Python, a program, and its change
    (11, "def f(x: int): ...", "def f(x: float): ..."),
    (11, "def f(x: int): ...", "f.__annotations__['x'] = float"),
    (11, "class f: x: int", "f.__annotations__['x'] = float"),
    (11, "class A: n = 1\ndef f(x: list[A]): ...", "A.n = 2"),
    (11, "def f(x: typing.NewType('N', int)): ...", "def f(x: typing.NewType('N', str)): ..."),
    (12, "type V = int\ndef f(x: V): ...", "type V = str\ndef f(x: V): ..."),
    (14, "def f(x: Later): ...", "Later = int"),
]
READER = """
def task():
    x = inspect.get_annotations(f)["x"]
    inner = getattr(x, "__args__", [x])[0]
    return repr([x, *(getattr(inner, name, 0) for name in ("n", "__value__", "__supertype__"))])
"""


@pytest.mark.parametrize(
    ("source", "change"), [each[1:] for each in CHANGES if sys.version_info.minor >= each[0]]
)
def test_a_changed_annotation_reaches_engines_and_the_cache(engine, source, change):
    program = Program("one-", START + source + READER)
    key = key_of(program)
    engine.run(None)
    engine.run(program.message("task, ()"))
    program.run(change)
    assert engine.run(program.message("task, ()"))[2] == program.module.task()
    assert key_of(program) != key


def test_a_type_that_a_quoted_annotation_names_may_change(engine):
    program = Program(
        "one-", START + "T = int\ndef f(x: 'T'): ...\ndef task(): return hints(f)"
    )
    key = key_of(program)
    engine.run(None)
    before = engine.run(program.message("task, ()"))
    program.run("T = float")
    assert engine.run(program.message("task, ()")) != before
    assert key_of(program) != key


@pytest.mark.parametrize(
    "source",
    [
        LABELLED + "def task(): return A.X.label",
        "T = typing.TypeVar('T', bound={!r})\ndef task(): return T.__bound__",
        "def task[T: {!r}](): return T.__bound__",
        "def task[T: (int, {!r})](): return T.__constraints__",
        "class A[T = {!r}]: ...\ndef task(): return A.__type_params__[0].__default__",
    ],
)
def test_members_and_type_parameters_are_part_of_a_key(source):
    one, same, other = (key_of(Program("one-", START + source.format(x))) for x in "aab")
    assert one == same != other


@pytest.mark.parametrize(
    "change", ["A.seen.append(1)", "A.seen = [1]", "A.more = 1", "A().add()"]
)
def test_redefining_a_function_resets_the_class_variables_that_it_changed(engine, change):
    program = Program(
        "one-",
        "class A:\n seen = []\n def add(self): A.seen.append(1)\n"
        "def look(a=None): return len(A.seen) + hasattr(A, 'more')\n"
        f"def task(): {change}",
    )
    engine.run(None)

    def seen():
        calls = ("look, ()", "(lambda a: len(a.seen) + hasattr(a, 'more')), (A(),)")
        return [engine.run(program.message(call))[2] for call in calls]

    assert seen() == [0, 0]
    engine.run(program.message("task, ()"))
    assert seen() == [1, 1]
    program.run("def task(): return len(A.seen) + hasattr(A, 'more')")
    assert engine.run(program.message("task, ()"))[2] == 0
    assert seen() == [0, 0]


def test_redefining_a_reader_keeps_class_variables(engine):
    source = "class A:\n n = 0\n def __init__(self): A.n += 1\n"
    program = Program("one-", source + "def fill(): A.n = 5\ndef task(): return A.n")
    engine.run(None)
    engine.run(program.message("fill, ()"))
    assert engine.run(program.message("task, ()"))[2] == 5
    program.run("def task():\n found = [0]\n found[0] = A.n + 1\n return found[0]")
    assert engine.run(program.message("task, ()"))[2] == 6


def test_annotations_that_nothing_reads_are_no_part_of_a_key():
    sources = ("def task(x): ...", "def task(x: int) -> str: ...")
    assert len({key_of(Program("one-", source)) for source in sources}) == 1


def test_functions_of_one_factory_keep_their_own_annotations(engine):
    program = Program(
        "one-", "def make(t):\n def f(x: list[t] = 1): return str(g.__annotations__)\n return f"
    )
    engine.run(None)
    for kind in ("int", "str"):
        program.run(f"g = make({kind})")
        assert kind in engine.run(program.message("g, ()"))[2]


def test_an_alias_that_comes_back_is_the_same_object():
    source = "type V[T] = list[V[T]]"
    program = Program("one-", START + source)
    assert payload.load(*payload.dump(program.module.V)) is program.module.V
