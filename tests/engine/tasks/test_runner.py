"""One task at a time, without a process: what the engine makes of it."""

from __future__ import annotations

import math
import operator
import os
import sys
from collections.abc import Iterator

import pytest

from parallelz.engine.tasks.runner import Runner
from parallelz.engine.tasks.workqueue import QueuedTask
from parallelz.errors import (
    DependencyTimeout,
    ImpossibleDependency,
    InvalidDependency,
    UnmetDependency,
    exception_state,
    remote_error,
)
from parallelz.ids import SessionId
from parallelz.protocol.messages import TaskFinished
from parallelz.serialize import payload
from parallelz.serialize.functions.cache import DefinitionCache
from parallelz.serialize.functions.definitions import FunctionTable, named_definition
from parallelz.serialize.inputs import TaskInput
from parallelz.serialize.payload import BOUND, CHUNK, PLAIN
from parallelz.serialize.references import Reference
from parallelz.worker.namespace import Main


class Stage:
    """A namespace and the functions in it."""

    def __init__(self) -> None:
        self.main = Main()
        self.table = FunctionTable(self.main.names)
        self.runner = Runner(self.main)
        self.cache = DefinitionCache()
        self.inputs: list[payload.Payload] = []

    def run(self, function: object, kind: int, *args: object, **kwargs: object) -> TaskFinished:
        if isinstance(function, str):
            definition = named_definition("parallelz.engine.tasks.builtin_tasks", function)
        else:
            definition = self.cache.definition_of(function)
        self.table.define(definition.digest, definition.name, *definition.payload)
        call = payload.dump((kind, args, kwargs))
        task = QueuedTask(
            SessionId("t"), [0], 1, self.table.find(definition.digest), *call, self.inputs
        )
        result, self.buffers = self.runner.run(task)
        return result

    def value(self, function: object, kind: int, *args: object, **kwargs: object) -> object:
        finished = self.run(function, kind, *args, **kwargs)
        assert finished.status == "ok", finished.error
        return payload.load(finished.data, self.buffers)


@pytest.fixture
def stage() -> Iterator[Stage]:
    before = sys.modules["__main__"]
    yield Stage()
    sys.modules["__main__"] = before


def test_plain_call(stage: Stage) -> None:
    assert stage.value(operator.add, PLAIN, 1, 2) == 3


def test_chunk_gives_a_list(stage: Stage) -> None:
    assert stage.value(operator.add, CHUNK, [1, 2], [10, 20]) == [11, 22]


def test_bound_call_works_in_the_namespace(stage: Stage) -> None:
    stage.value("push", BOUND, {"b": 2})

    def double(ns: object) -> object:
        ns.b *= 2  # type: ignore[attr-defined]
        return ns["b"]  # type: ignore[index]

    assert stage.value(double, BOUND) == 4
    assert stage.main.names["b"] == 4


def test_code_that_runs_in_the_namespace_leaves_its_names_there(stage: Stage) -> None:
    def work(ns: dict[str, object]) -> object:
        exec("def f():\n    global made\n    made = 1\nf()", ns)
        return eval("made + 1", ns)

    assert stage.value(work, BOUND) == 2
    assert stage.main.names["made"] == 1


def test_push_and_pull_take_dotted_and_indexed_names(stage: Stage) -> None:
    stage.value("push", BOUND, {"x": [1, 2, 3]})
    stage.value("push", BOUND, {"x[1]": 20})
    assert stage.value("pull", BOUND, "x[1]") == 20
    assert stage.value("pull", BOUND, ["x", "x[0]"]) == [[1, 20, 3], 1]


def test_missing_name_is_a_name_error(stage: Stage) -> None:
    finished = stage.run("pull", BOUND, "nothing")
    assert (finished.status, finished.error.ename) == ("error", "NameError")


def test_a_file_that_is_not_there_says_where_the_engine_works(stage: Stage) -> None:
    assert (
        f"working directory of this engine is {os.getcwd()};"
        in stage.run(open, PLAIN, "none.csv").error.traceback
    )
    assert "works in" not in stage.run(open, PLAIN, "/nowhere/none.csv").error.traceback


def test_reference_stands_for_what_is_there(stage: Stage) -> None:
    stage.value("push", BOUND, {"y": 5})
    assert stage.value(operator.neg, PLAIN, Reference("y")) == -5


def test_references_in_a_chunk_are_resolved(stage: Stage) -> None:
    stage.main.names["y"] = 5
    assert stage.value(operator.add, CHUNK, [Reference("y"), 2], range(2)) == [5, 3]
    many = [1] * 20_000  # in a frame of its own, in which nobody looks for references
    assert stage.value(operator.neg, CHUNK, [*many, Reference("y")])[-1] == -5


@pytest.mark.parametrize(
    ("error", "name"),
    [
        (ValueError("no"), "ValueError"),
        (SystemExit(3), "SystemExit"),
        (KeyboardInterrupt(), "K"),
    ],
)
def test_whatever_is_raised_is_the_tasks_error(
    stage: Stage, error: BaseException, name: str
) -> None:
    def fail() -> None:
        raise error

    finished = stage.run(fail, PLAIN)
    assert finished.status == "error"
    assert finished.error.ename.startswith(name)
    assert not stage.runner.running


class Odd(Exception):
    """Its text, and whatever else is asked of it, raises what it was made with."""

    def __str__(self) -> str:
        raise self.args[0]("no text")

    def __reduce__(self) -> str:
        raise self.args[0]("no pickle")

    __repr__ = __str__


@pytest.mark.parametrize("kind", [ValueError, KeyboardInterrupt, SystemExit, GeneratorExit])
@pytest.mark.parametrize("return_exceptions", [False, True])
def test_error_whose_text_raises_or_exits_is_an_error_like_any_other(
    stage: Stage, kind: type[BaseException], return_exceptions: bool
) -> None:
    def fail(x: object) -> None:
        raise Odd(kind)

    if return_exceptions:
        (item,) = stage.value(fail, CHUNK, [1], return_exceptions=True)  # type: ignore[misc]
        assert item.error.ename == "Odd"
        return
    finished = stage.run(fail, PLAIN, 1)
    assert (finished.status, finished.error.ename) == ("error", "Odd")
    assert kind.__name__ in finished.error.evalue


@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit])
def test_result_whose_pickling_exits_is_an_error_of_its_task(
    stage: Stage, kind: type[BaseException]
) -> None:
    def work() -> object:
        return Odd(kind)

    assert stage.run(work, PLAIN).error.ename == kind.__name__
    assert stage.value(abs, PLAIN, -1) == 1


def test_text_of_a_kind_of_its_own_can_be_sent(stage: Stage) -> None:
    class Text(str):
        __slots__ = ()

    class Error(Exception):
        def __str__(self) -> str:
            return Text("no convergence")

    def fail() -> None:
        raise Error

    finished = stage.run(fail, PLAIN)
    assert finished.error.evalue == "no convergence"
    assert type(finished.error.evalue) is str  # msgpack takes no other


class Endless(Exception):
    """Its text takes until somebody interrupts the task."""

    runner: Runner

    def __str__(self) -> str:
        assert self.runner.running is not None, "an interrupt would pass it by"
        raise KeyboardInterrupt


def test_interrupt_ends_a_text_that_takes_for_ever(stage: Stage) -> None:
    Endless.runner = stage.runner

    def fail() -> None:
        raise Endless

    finished = stage.run(fail, PLAIN)
    assert (finished.status, finished.error.ename) == ("error", "Endless")
    assert stage.runner.running is None


def test_result_of_another_task_is_an_argument(stage: Stage) -> None:
    stage.inputs = [payload.dump(3), payload.dump([1, 2])]
    three, chunk = TaskInput(0, 1, "single"), TaskInput(1, 1, "chunks")
    assert stage.value(operator.mul, PLAIN, three, [4]) == [4, 4, 4]
    assert stage.value(operator.mul, CHUNK, chunk, [10, 10]) == [10, 20]


def test_a_chunk_ends_at_the_first_item_that_fails_and_says_which(stage: Stage) -> None:
    done: list[int] = []

    def third_fails(x: int) -> None:
        done.append(x)
        if x == 7:
            raise ValueError(x)

    finished = stage.run(third_fails, CHUNK, [5, 6, 7, 8])
    assert (finished.status, finished.error.ename, finished.error.item) == (
        "error",
        "ValueError",
        2,
    )
    assert stage.run(operator.neg, PLAIN, "x").error.item == -1


def test_a_function_that_stops_an_iteration_does_not_shorten_its_chunk(stage: Stage) -> None:
    finished = stage.run(next, CHUNK, [iter([1]), iter([]), iter([2])])
    assert (finished.status, finished.error.item) == ("error", 1)
    assert "StopIteration" in finished.error.evalue


def test_input_that_cannot_be_unpickled_is_the_tasks_error(stage: Stage) -> None:
    stage.inputs = [payload.Payload(b"\x80\x05garbage", ())]
    finished = stage.run(operator.neg, PLAIN, TaskInput(0, 1, "single"))
    assert (finished.status, finished.error.ename) == ("error", "SerializationError")
    assert "input 1 of 1" in finished.error.evalue


class NoLicence(UnmetDependency):
    """One of a user's own, which forgets what the base class needs."""

    def __init__(self) -> None:
        pass


class NeverPossible(ImpossibleDependency):
    pass


@pytest.mark.parametrize(
    ("error", "retry_after_s"),
    [
        (UnmetDependency("no GPU here"), 0.0),
        (UnmetDependency("busy", retry_after_s=2), 2.0),
        (UnmetDependency("busy", retry_after_s=-1.0), 0.0),
        (UnmetDependency("busy", retry_after_s=math.nan), 0.0),
        (NoLicence(), 0.0),
    ],
)
@pytest.mark.parametrize("kind", [PLAIN, CHUNK])
def test_unmet_dependency_refuses_this_engine(
    stage: Stage, kind: int, error: Exception, retry_after_s: float
) -> None:
    def refuse(x: object) -> None:
        raise error

    finished = (
        stage.run(refuse, kind, [1], return_exceptions=True)
        if kind
        else stage.run(refuse, kind, 1)
    )
    assert (finished.status, finished.retry_after_s) == ("unmet", retry_after_s)
    assert finished.error.ename == type(error).__name__


@pytest.mark.parametrize(
    "error",
    [
        ImpossibleDependency("no"),
        InvalidDependency("no"),
        DependencyTimeout("no"),
        NeverPossible("no"),
        remote_error(exception_state(UnmetDependency("elsewhere")), "UnmetDependency", "", ""),
    ],
)
def test_what_no_engine_can_meet_is_an_ordinary_error(stage: Stage, error: Exception) -> None:
    def fail() -> None:
        raise error

    assert stage.run(fail, PLAIN).status == "error"


def test_clear_leaves_only_the_names_of_the_start(stage: Stage) -> None:
    at_start = set(stage.main.names)
    stage.value("push", BOUND, {"z": 1})
    stage.main.clear()
    assert set(stage.main.names) == at_start


def test_function_that_was_never_sent_is_an_error_of_its_task(stage: Stage) -> None:
    finished, _ = stage.runner.run(QueuedTask(SessionId("t"), [1], 1, None, b""))
    assert finished.error.ename == "UnknownFunction"


def test_error_text_that_utf_8_cannot_hold_is_escaped(stage: Stage) -> None:
    def fail() -> None:
        raise ValueError("\ud800")

    finished = stage.run(fail, PLAIN)
    assert finished.error.evalue == "\\ud800"
    assert "ValueError: \\ud800" in finished.error.traceback


def test_result_that_cannot_be_pickled_is_an_error_naming_the_part(stage: Stage) -> None:
    def lock() -> object:
        import threading

        return {"lock": threading.Lock()}

    finished = stage.run(lock, PLAIN)
    assert finished.error.ename == "SerializationError"
    assert "['lock']" in finished.error.evalue


def test_endless_recursion_is_the_tasks_error(stage: Stage) -> None:
    def deeper() -> object:
        return deeper()

    assert stage.run(deeper, PLAIN).error.ename == "RecursionError"


def test_arguments_that_cannot_be_unpickled_are_the_tasks_error(stage: Stage) -> None:
    stage.run(operator.add, PLAIN, 1, 2)
    definition = stage.cache.definition_of(operator.add)
    task = QueuedTask(
        SessionId("t"), [2], 1, stage.table.find(definition.digest), b"\x80\x05garbage"
    )
    finished, _ = stage.runner.run(task)
    assert isinstance(finished, TaskFinished)
    assert finished.status == "error"


def test_file_that_is_run_shows_its_lines_in_a_traceback(stage: Stage) -> None:
    finished = stage.run("execute", BOUND, "a = 0\n1 / a\n", "/elsewhere/only-on-the-client.py")
    assert 'only-on-the-client.py", line 2' in finished.error.traceback
    assert "1 / a" in finished.error.traceback
