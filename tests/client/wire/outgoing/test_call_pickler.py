"""Large arguments that several tasks have: how often they are sent, and what the tasks get."""

from __future__ import annotations

import operator
import random
import threading
import warnings
from collections import namedtuple
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any

import numpy as np
import pandas as pd
import pytest
from helpers_script import TIMEOUT_S, ScriptedController, scripted

from parallelz import AsyncResult, LoadBalancedView, SerializationError
from parallelz.client.wire.outgoing.call_pickler import Seen
from parallelz.ids import EngineId
from parallelz.protocol.buffers import size_of
from parallelz.protocol.messages import DefineFunction, SubmitMap, SubmitTask, TaskEnded
from parallelz.serialize.functions.definitions import FunctionTable
from parallelz.serialize.payload import dump

COUNT = 200_000  # numbers; eight bytes each

Made = Any


class Told:
    """What a client has sent, as an engine reads it."""

    def __init__(self, controller: ScriptedController) -> None:
        self._controller = controller

    def arguments(self, *results: AsyncResult) -> list[Made]:
        """Return those of all tasks that were ever submitted, the last ones by these calls."""
        assert all(result.wait_for_send(TIMEOUT_S) for result in results)
        table = FunctionTable({})
        calls: list[Made] = []
        for message, buffers in self._controller.told:
            match message:
                case DefineFunction():
                    parts = message.parts
                    table.define(message.digest, message.name, message.data, buffers, parts)
                case SubmitTask():
                    calls.append(table.find(message.digest).load_call(message.data, buffers))
                case SubmitMap():
                    load = table.find(message.digest).load_call
                    calls += [load(data, ()) for data in message.items]
        return [args for _, args, _ in calls]

    @property
    def nbytes(self) -> int:
        """How large the functions and the arguments were together, but for small ones."""
        return sum(size_of(each) for _, buffers in self._controller.told for each in buffers)


@pytest.fixture
def controller() -> Iterator[tuple[LoadBalancedView, Told]]:
    with scripted() as (rc, controller):
        yield rc.load_balanced_view(), Told(controller)


def floats() -> Made:
    return np.arange(COUNT, dtype=float)


MAKE: dict[str, Callable[[], Made]] = {
    "array": floats,
    "strided array": lambda: np.arange(2 * COUNT, dtype=float)[::2],
    "array of objects": lambda: floats().astype(object),
    "frame": lambda: pd.DataFrame({"x": floats()}),
    "array in a list in a dict": lambda: {"x": [floats()]},
    "list": lambda: floats().tolist(),
    "bytes": lambda: bytes(8 * COUNT),
    "text": lambda: "12345678" * COUNT,
}


@pytest.mark.parametrize("chunksize", [1, 3])
@pytest.mark.parametrize("kind", MAKE)
def test_an_argument_that_several_tasks_have_is_sent_once(
    kind: str, chunksize: int, controller: tuple[LoadBalancedView, Told]
) -> None:
    lv, told = controller
    large = MAKE[kind]()
    tasks = told.arguments(lv.map_async(max, [large] * 9, range(9), chunksize=chunksize))
    if chunksize > 1:
        tasks = [items for columns in tasks for items in zip(*columns, strict=True)]
    assert [number for _, number in tasks] == list(range(9))
    assert {type(value) for value, _ in tasks} == {type(large)}
    different = {id(value): value for value, _ in tasks}  # the tasks of a chunk share theirs
    text = str(large)
    assert all(str(value) == text for value in different.values())
    assert told.nbytes < 2 * 9 * COUNT


def test_each_task_has_an_argument_of_its_own(
    controller: tuple[LoadBalancedView, Told],
) -> None:
    lv, told = controller
    frame = MAKE["frame"]()
    (first, same), (second, _) = told.arguments(lv.map_async(max, [frame] * 2, [frame] * 2))
    assert same is first
    first.loc[0, "x"] = 7
    assert second["x"][0] == frame["x"][0] == 0


def test_an_engine_needs_only_the_arguments_of_its_own_tasks(
    controller: tuple[LoadBalancedView, Told],
) -> None:
    lv, told = controller
    one, other = floats(), floats() + 1
    tasks = told.arguments(lv.map_async(sum, [one, other] * 3))
    assert [array[0] for (array,) in tasks] == [0, 1] * 3
    defined = [m for m, _ in told._controller.told if isinstance(m, DefineFunction)]
    assert sorted(len(message.parts) for message in defined) == [0, 0, 1, 1]


def test_calls_in_a_loop_send_an_array_as_long_as_it_changes(
    controller: tuple[LoadBalancedView, Told],
) -> None:
    lv, told = controller
    array = floats()
    results = [lv.apply_async(max, array, number) for number in range(10)]
    assert len(told.arguments(*results)) == 10
    assert told.nbytes < 3 * array.nbytes
    array[0] = 5
    results.append(lv.apply_async(max, array, 10))
    tasks = told.arguments(*results)
    assert [(value[0], number) for value, number in tasks] == [
        *((0, number) for number in range(10)),
        (5, 10),
    ]


def test_an_array_that_is_passed_once_is_not_kept(
    controller: tuple[LoadBalancedView, Told],
) -> None:
    lv, told = controller
    results = [lv.apply_async(sum, floats() + number) for number in range(5)]
    assert [array[0] for (array,) in told.arguments(*results)] == list(range(5))
    defined = [m.name for m, _ in told._controller.told if isinstance(m, DefineFunction)]
    assert defined == ["sum"]


def test_for_other_hosts_even_the_first_call_shares_its_array(
    controller: tuple[LoadBalancedView, Told], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Seen, "has_other_hosts", lambda _: True)
    lv, told = controller
    array, results = floats(), []
    for _ in range(3):
        results += [lv.apply_async(max, array) for _ in range(3)]
        array += 1
    assert [value[0] for (value,) in told.arguments(*results)] == sorted([0, 1, 2] * 3)
    assert told.nbytes < 3.1 * array.nbytes
    results = [lv.apply_async(sum, array, floats() - number) for number in range(1, 6)]
    assert [new[0] for _, new in told.arguments(*results)[9:]] == [-1, -2, -3, -4, -5]
    defined = [m.name for m, _ in told._controller.told if isinstance(m, DefineFunction)]
    assert defined.count("argument") == 4 + 1  # of those that vary, only the first is kept


@pytest.mark.parametrize(("steps", "count"), [("c+ccc", 2), ("cm+mcc", 2), ("c+c+c+ccccc", 5)])
def test_for_other_hosts_an_array_is_shared_again_after_changes(
    controller: tuple[LoadBalancedView, Told],
    monkeypatch: pytest.MonkeyPatch,
    steps: str,
    count: int,
) -> None:
    monkeypatch.setattr(Seen, "has_other_hosts", lambda _: True)
    lv, told = controller
    array, results = floats(), []
    for step in steps:  # a change, a map or a call
        if step == "+":
            array += 1
        else:
            last = lv.map_async(max, [array] * 3) if step == "m" else lv.apply_async(max, array)
            results.append(last)
    assert told.arguments(*results)[-1][0][0] == steps.count("+")
    assert round(told.nbytes / array.nbytes) == count


def test_for_other_hosts_a_call_shares_the_array_of_an_earlier_map(
    controller: tuple[LoadBalancedView, Told], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Seen, "has_other_hosts", lambda _: True)
    lv, told = controller
    array = floats()
    once = lv.apply_async(max, floats() + 1)
    told.arguments(once, lv.map_async(max, [array] * 3), lv.apply_async(max, array))
    assert round(told.nbytes / array.nbytes) == 2


class Pickled:
    """Tells when it is being pickled."""

    def __init__(self) -> None:
        self.event = threading.Event()

    def __reduce__(self) -> tuple[object, ...]:
        self.event.set()
        return (int, ())


def test_a_map_that_waits_for_a_result_among_its_arguments_blocks_no_other_thread() -> None:
    with scripted() as (rc, controller):
        lv, large, pickled = rc.load_balanced_view(), floats(), Pickled()
        awaited = lv.apply_async(abs, 1)
        items = [(), (pickled, awaited)]
        waiting = threading.Thread(target=lv.map_async, args=(max, [large] * 2, items))
        waiting.start()
        assert pickled.event.wait(TIMEOUT_S)
        other = threading.Thread(target=lv.apply_async, args=(sum, floats()))
        other.start()
        other.join(TIMEOUT_S)
        is_blocked = other.is_alive()
        controller.say(TaskEnded(awaited.msg_ids[0], "ok", EngineId(0), data=dump(1).data))
        waiting.join(TIMEOUT_S)
        other.join(TIMEOUT_S)
        assert not is_blocked


def test_an_item_beside_such_an_argument_that_cannot_be_sent_is_named(
    controller: tuple[LoadBalancedView, Told],
) -> None:
    lv, _ = controller
    with pytest.raises(SerializationError, match=r"item 2: cannot pickle '_thread.lock'"):
        lv.map_async(max, [floats()] * 2 + [threading.Lock()] * 2)


class Walk:
    def __init__(self) -> None:
        self.rng = np.random.default_rng(1)


RNG = np.random.default_rng(1)
Draw = namedtuple("Draw", "x rng")


@dataclass(slots=True)
class Slotted:
    rng: object


@pytest.mark.parametrize(
    ("call", "is_told"),
    [
        (lambda lv: lv.map_async(max, [RNG] * 2), True),
        (lambda lv: lv.map_async(max, [random.Random(1)] * 4, chunksize=2), True),
        (lambda lv: lv.map_async(max, [Walk()] * 2), True),
        (lambda lv: lv.map_async(max, [{"rng": RNG}, (RNG,)]), True),
        (lambda lv: [lv.apply_async(max, each) for each in [RNG, RNG]], True),
        (lambda lv: lv.map_async(max, [Draw(1, RNG), Draw(2, RNG)]), True),
        (lambda lv: lv.map_async(max, [Slotted(RNG), Slotted(RNG)]), True),
        (lambda lv: lv.map_async(max, [RNG.normal] * 2), True),
        (lambda lv: lv.map_async(max, [random.Random(1).gauss] * 2), True),
        (lambda lv: lv.map_async(max, [partial(min, number, RNG) for number in (1, 2)]), True),
        (lambda lv: lv.map_async(max, [Slotted(each).__eq__ for each in RNG.spawn(2)]), False),
        (lambda lv: lv.map_async(max, RNG.spawn(4)), False),
        (lambda lv: lv.map_async(max, [Walk(), Walk()]), False),
        (lambda lv: [lv.apply_async(max, RNG, RNG.normal()) for _ in range(2)], False),
        (lambda lv: lv.map_async(max, [np.random.normal] * 4), False),
    ],
)
def test_copies_of_a_random_generator_in_several_tasks_are_warned_of(
    call: Callable[[LoadBalancedView], object],
    is_told: bool,
    controller: tuple[LoadBalancedView, Told],
) -> None:
    RNG.normal()  # what earlier tests have sent is another state
    with warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always")
        call(controller[0])
    assert [str(each.message)[:20] for each in told] == ["several tasks of max"] * is_told


def test_a_generator_counts_in_the_calls_whose_function_uses_it(controller) -> None:
    draws, reads = (lambda held: held.rng.random()), (lambda held: held.size)
    held = SimpleNamespace(rng=np.random.default_rng(1), size=3)
    controller[0].map_async(operator.call, [draws, reads, reads], [held] * 3)
    held.rng.random()
    with pytest.warns(UserWarning, match="same random generator"):
        controller[0].map_async(operator.call, [reads, draws, draws], [held] * 3)


def test_the_advice_on_copies_suits_the_kind_of_generator(
    controller: tuple[LoadBalancedView, Told],
) -> None:
    for generator, advice in (
        (random.Random(1), "the module random .* seed="),
        (np.random.default_rng(1), r"parallelz\.rng\(\) .* seed="),
    ):
        with pytest.warns(UserWarning, match=advice):
            controller[0].map_async(max, [generator] * 2)
