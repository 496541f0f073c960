"""Classes that travel by value keep what their process has set."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import Any

import pytest

from parallelz.serialize.by_value import class_states
from parallelz.serialize.functions.cache import DefinitionCache
from parallelz.serialize.functions.definitions import FunctionTable
from parallelz.serialize.namespace.injected import InjectedGlobals, use_injected_globals
from parallelz.serialize.payload import dump, load

CODE = """
class Run:
    count = 0
    names = ["a"]
    only = None
    def __init__(self): Run.count += 1; Run.names.append("b")
    def tell(self): return "first"
Run.only = Run()
"""


@pytest.fixture(autouse=True)
def _injected_globals_of_this_process() -> Iterator[None]:
    before = use_injected_globals(InjectedGlobals({}))
    yield
    use_injected_globals(before)


@pytest.fixture(params=["__main__", "module_of_a_function"])
def main(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Return the variables of a program with a class that keeps an object of itself."""
    made: dict[str, Any] = {"__name__": request.param}
    exec(CODE, made)
    return made


def test_results_leave_the_classes_of_the_program_alone(main: dict[str, Any]) -> None:
    kind = main["Run"]
    sent = dump(kind())
    kind.count, kind.tell = 100, lambda self: "second"
    arrived: Any = load(*sent)
    assert type(arrived) is kind
    assert (kind.count, arrived.tell()) == (100, "second")


def test_what_tasks_change_stays_until_the_program_changes_the_class(
    main: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    kind = main["Run"]
    first, again = dump(kind), dump(kind)
    kind.names.append("c")
    changed = dump(kind)
    monkeypatch.delitem(class_states._sent, kind)  # from here on, this is the engine
    load(*first)
    kind.count = 7
    load(*again)
    assert kind.count == 7
    load(*changed)
    assert (kind.count, kind.names) == (1, ["a", "b", "c"])


def test_an_attribute_may_take_the_memory_of_an_earlier_one(
    main: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    kind = main["Run"]
    sent = []
    for number in range(20):
        kind.rate = number + 0.5
        sent.append(dump(kind))
        del kind.rate
    monkeypatch.delitem(class_states._sent, kind)  # from here on, this is the engine
    for number in range(0, 20, 2):  # another engine got the others
        load(*sent[number])
        assert kind.rate == number + 0.5


def test_each_function_sees_the_state_with_which_it_was_sent(main: dict[str, Any]) -> None:
    kind = main["Run"]
    cache, table = DefinitionCache(), FunctionTable({"__name__": "__main__"})
    digests = []
    for number in range(2):
        kind.count = number
        exec(f"def read(): return Run.count, {number}", main)
        definition = cache.definition_of(main["read"])
        table.define(definition.digest, definition.name, *definition.payload)
        digests.append(definition.digest)
    class_states._sent.pop(kind)  # from here on, this is the engine
    for number in (0, 1, 0, 1):
        assert table.find(digests[number]).resolve()() == (number, number)


def test_each_function_finds_its_helpers_in_registries(main: dict[str, Any]) -> None:
    exec("Run.steps = [len]\ndef step(): pass\nRun.steps.append(step)", main)
    cache, table = DefinitionCache(), FunctionTable({"__name__": "__main__"})
    digests = []
    for number in range(2):
        exec(f"def find(): return {number}, step in Run.steps", main)
        definition = cache.definition_of(main["find"])
        table.define(definition.digest, definition.name, *definition.payload)
        digests.append(definition.digest)
    class_states._sent.pop(main["Run"])  # from here on, this is the engine
    for number in (0, 1, 0):
        assert table.find(digests[number]).resolve()() == (number, True)
    main["Run"].steps = []  # as a task may do
    assert table.find(digests[1]).resolve()() == (1, False)


def test_what_the_program_deletes_goes(
    main: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    kind = main["Run"]
    whole = dump(kind)
    del kind.tell
    without = dump(kind)
    monkeypatch.delitem(class_states._sent, kind)  # from here on, this is the engine
    load(*whole)
    kind.own = 1
    assert kind.tell
    load(*without)
    assert not hasattr(kind, "tell")
    assert kind.own == 1


def test_classes_that_register_themselves_are_made_once() -> None:
    main: dict[str, Any] = {"__name__": "__main__"}
    exec(
        "import abc\n"
        "class Base(abc.ABC):\n"
        "    known = {}\n"
        "    def __init_subclass__(cls): Base.known[cls.__name__] = cls\n"
        "    @abc.abstractmethod\n"
        "    def go(self): pass\n"
        "class One(Base):\n"
        "    def go(self): return 1\n",
        main,
    )
    arrived: Any = load(*dump(main["One"]()))
    assert type(arrived) is main["Base"].known["One"] is main["One"]
    assert main["Base"].known["One"]().go() == 1


def test_a_class_whose_attributes_cannot_be_set_fails_each_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    main: dict[str, Any] = {"__name__": "__main__"}
    exec(
        "class Closed(type):\n"
        "    def __setattr__(cls, name, value): raise AttributeError('it is closed')\n"
        "class One(metaclass=Closed):\n"
        "    def go(self): return 1\n",
        main,
    )
    sent = dump(main["One"]())
    monkeypatch.delitem(class_states._sent, main["One"])  # from here on, this is the engine
    for _ in range(2):
        with pytest.raises(AttributeError, match="it is closed"):
            load(*sent)


def test_a_pydantic_model_leaves_the_variables_of_its_function_behind() -> None:
    pydantic = pytest.importorskip("pydantic")
    lock = threading.Lock()  # pydantic notes it, and it cannot be pickled

    class Star(pydantic.BaseModel):  # type: ignore[name-defined,misc]
        name: str

    with lock:
        assert load(*dump(Star(name="Vega"))) == Star(name="Vega")
