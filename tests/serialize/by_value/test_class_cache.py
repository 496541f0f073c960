"""Objects bring their classes along, which the receiver unpickles only if they are new."""

from __future__ import annotations

import gc
import pickle
import subprocess
import sys
import types
import weakref
from collections.abc import Iterator
from typing import Any

import pytest

from parallelz.serialize import payload

PROGRAM = """
FACTOR = 2
class Model:
    count = 1
    def __init__(self, x): self.x = x
    def value(self): return FACTOR * self.x
"""

RECEIVER = """
import pickle, sys
from parallelz.protocol import payload
kept = []
while True:
    sent, expression = pickle.load(sys.stdin.buffer)
    kept.append(payload.load(*sent))
    pickle.dump(eval(expression, {"it": kept[-1], "kept": kept}), sys.stdout.buffer)
    sys.stdout.buffer.flush()
"""


class Receiver:
    """Another process, as an engine is."""

    def __init__(self) -> None:
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(
            [sys.executable, "-c", RECEIVER], stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL
        )

    def look(self, obj: object, expression: str) -> Any:
        """Send an object; return the value of an expression about `it`."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        sent = payload.dump(obj)
        pickle.dump(
            ((sent.data, [bytes(each) for each in sent.buffers]), expression),
            self._process.stdin,
        )
        self._process.stdin.flush()
        return pickle.load(self._process.stdout)

    def end(self) -> None:
        with self._process:
            self._process.kill()


@pytest.fixture(scope="module")
def receiver() -> Iterator[Receiver]:
    made = Receiver()
    yield made
    made.end()


@pytest.fixture
def main(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Return the variables of a program."""
    module = types.ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", module)
    exec(PROGRAM, vars(module))
    return vars(module)


def test_a_class_is_the_same_for_all_its_objects(
    main: dict[str, Any], receiver: Receiver
) -> None:
    assert receiver.look(main["Model"](3), "it.value()") == 6
    assert receiver.look(main["Model"](4), "it.value()") == 8
    assert receiver.look(0, "type(kept[-3]) is type(kept[-2])")


def test_a_class_that_has_changed_arrives_anew(
    main: dict[str, Any], receiver: Receiver
) -> None:
    model = main["Model"](3)
    assert receiver.look(model, "it.count") == 1
    main["Model"].count = 2
    assert receiver.look(model, "(it.count, kept[-2].count)") == (2, 2)
    main["Model"].value = lambda self: self.x
    assert receiver.look(model, "it.value()") == 3


@pytest.mark.parametrize(
    ("before", "change", "expression"),
    [
        ("Model.table = np.zeros(3)", "Model.table[0] = 5", "it.table[0]"),
        ("Model.table = [bytes(2_000_000), 1]", "Model.table[1] = 5", "it.table[1]"),
        ("Model.steps = [lambda: 1]", "Model.steps[0] = lambda: 5", "it.steps[0]()"),
        ("Model.pair = (1, [2])", "Model.pair[1][0] = 5", "it.pair[1][0]"),
        ("", "Model.value.__code__ = (lambda self: 5).__code__", "it.value()"),
        (
            "Model.get = lambda self, x=[1]: x[0]",
            "Model.get.__defaults__[0][0] = 5",
            "it.get()",
        ),
        (
            "Model.get = (lambda x: lambda _: x)(1)",
            "cell(Model.get).cell_contents = 5",
            "it.get()",
        ),
        ("class More:\n more = 5", "Model.__bases__ = (More,)", "it.more"),
    ],
)
def test_each_change_of_a_class_arrives(
    main: dict[str, Any], receiver: Receiver, before: str, change: str, expression: str
) -> None:
    exec("import numpy as np\ndef cell(f): return f.__closure__[0]\nclass Own: pass", main)
    exec("class Model(Own): value = Model.value", main)
    exec(before, main)
    model = main["Model"]()
    receiver.look(model, "0")
    exec(change, main)
    assert receiver.look(model, expression) == 5


def test_a_class_shares_its_objects_with_functions(
    main: dict[str, Any], receiver: Receiver
) -> None:
    exec(
        "def step(): pass\n"
        "Model.steps, Model.best = [step], Model(1)\n"
        "BEST = Model.best\n"
        "def f(): return step in Model.steps, BEST is Model.best\n",
        main,
    )
    assert receiver.look(main["f"], "it()") == (True, True)


def test_methods_read_the_latest_values(main: dict[str, Any], receiver: Receiver) -> None:
    model = main["Model"](3)
    sent = payload.dump(model)
    assert receiver.look(model, "it.value()") == 6
    main["FACTOR"] = 10
    assert receiver.look(model, "it.value()") == 30
    main["FACTOR"] = 2
    assert payload.dump(model) == sent
    assert receiver.look(model, "it.value()") == 6


def test_what_a_task_has_set_stays_while_the_class_is_the_same(
    main: dict[str, Any], receiver: Receiver
) -> None:
    receiver.look(main["Model"](3), "setattr(type(it), 'count', 100)")
    assert receiver.look(main["Model"](4), "it.count") == 100


def test_results_have_the_classes_of_the_program(main: dict[str, Any]) -> None:
    assert type(payload.load(*payload.dump(main["Model"](3)))) is main["Model"]


def test_a_class_with_much_data_is_pickled_as_usual(
    main: dict[str, Any], receiver: Receiver
) -> None:
    main["Model"].table = bytes(3_000_000)
    assert receiver.look(main["Model"](3), "len(it.table)") == 3_000_000


def test_a_class_with_much_data_is_freed_when_the_program_defines_it_anew(
    main: dict[str, Any],
) -> None:
    main["Model"].table = bytes(3_000_000)
    payload.dump(main["Model"](3))
    freed = weakref.ref(main["Model"])
    exec(PROGRAM, main)
    gc.collect()
    assert freed() is None
