"""What can be said about a pickle without opening it."""

from __future__ import annotations

import datetime
import pickle
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from parallelz.serialize.inputs import TaskInput
from parallelz.serialize.payload import CHUNK, PLAIN, dump
from parallelz.serialize.preview import (
    LENGTH_MAX,
    describe_call,
    describe_items,
    describe_value,
)
from parallelz.serialize.reducers.files import reduce_open_file


def described(value: object) -> str:
    payload = dump(value)
    return describe_value(payload.data, [bytes(buffer) for buffer in payload.buffers])  # type: ignore[arg-type]


class Touch:
    """Creates a file when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[object, ...]:
        return (Path.touch, (self.path,))


def test_no_code_of_a_pickle_runs(tmp_path: Path) -> None:
    path = tmp_path / "ran"
    data = pickle.dumps([1, Touch(path)])
    assert describe_value(data).startswith("[1, ")
    assert not path.exists()
    pickle.loads(data)
    assert path.exists()


@pytest.mark.parametrize(
    "value",
    [1, 2.5, "a <b>", None, True, (1,), [1, [2]], {"a": (1, 2)}, {3}, b"x", 1j, range(3)],
    ids=repr,
)
def test_plain_values_look_as_at_a_prompt(value: object) -> None:
    assert described(value) == repr(value)


def test_times_are_legible() -> None:
    moment = datetime.datetime(2026, 1, 2, 3, 4, tzinfo=datetime.UTC)
    assert described({"at": moment}) == repr({"at": moment})


def test_arrays_and_tables_are_named() -> None:
    assert described(np.zeros((2, 3))) == "<array of f8, shape (2, 3)>"
    assert described(np.zeros((200, 300))) == "<array of f8, shape (200, 300)>"
    assert "DataFrame" in described(pd.DataFrame({"a": [1]}))
    assert described(lambda x: x) == "<function <lambda>>"


def test_a_long_or_deep_value_has_a_short_text() -> None:
    nested: list[object] = []
    for _ in range(100):
        nested = [nested, nested]  # 2**100 items, if one counts them all
    assert len(described(nested)) <= LENGTH_MAX + 3
    assert described(list(range(1000))).endswith("19, ... 980 more]")
    assert len(described("x" * 10_000)) < 1000
    assert described(10**5000) == "<a number of 16,610 bits>"


def test_arguments_have_names() -> None:
    payload = dump((PLAIN, (1, "a"), {"rate": 0.5}))
    assert describe_call(payload.data) == [("", "1"), ("", "'a'"), ("rate", "0.5")]
    payload = dump((CHUNK, ([1, 2],), {}))
    assert describe_call(payload.data) == [("items", "[1, 2]")]


def line_of_item(column: object, offset: int) -> str:
    payload = dump((CHUNK, (column,), {}))
    frames = [bytes(buffer) for buffer in payload.buffers]  # type: ignore[arg-type]
    return describe_items(payload.data, frames, [offset])[0]


@pytest.mark.parametrize(
    "array",
    [
        *(np.arange(5).astype(kind) for kind in ("i1", "u8", ">i4", "f2", "f8", "c16", "?")),
        np.arange(100_000)[::-2],
        np.array(["north", "é", "süd", ""]),
        np.arange(12.0).reshape(4, 3),
        np.asfortranarray(np.arange(12).reshape(4, 3)),
    ],
    ids=lambda array: f"{array.dtype}{array.shape}",
)
def test_an_item_of_an_array_shows_its_value(array: np.ndarray) -> None:
    assert line_of_item(array, 2) == repr(array[2].tolist())


def test_other_items_of_arrays_are_only_named() -> None:
    assert line_of_item(np.zeros((3, 2, 2)), 1) == "item 1 of <array of f8, shape (3, 2, 2)>"
    assert line_of_item(np.zeros(3, "M8[D]"), 1) == "item 1 of <array of M8, shape (3,)>"


def test_long_values_of_a_cell_hide_no_others() -> None:
    cell = {f"axis_{k}": f"{'/data' * 60}/{k}.csv" for k in range(30)}
    line = line_of_item([cell], 0)
    assert all(f"'axis_{k}': " in line and f"/{k}.csv'" in line for k in range(30))


def test_results_of_other_tasks_are_named() -> None:
    payload = dump((PLAIN, (TaskInput(2, 1, "single"), [TaskInput(0, 2, "list")]), {}))
    described_call = describe_call(payload.data, inputs=["a-1", "a-2", "b-7"])
    assert described_call == [("", "<result of b-7>"), ("", "[<result of a-1, a-2>]")]


def test_garbage_is_told() -> None:
    assert describe_value(b"\x80\x05garbage").startswith("<cannot be shown: ")
    assert describe_call(b"") == [("", "<cannot be shown: IndexError>")]


def test_objects_of_the_script_show_their_fields_and_run_no_code(tmp_path: Path) -> None:
    path = tmp_path / "ran"

    class Model:
        def __init__(self) -> None:
            self.rate, self._secret = 0.5, 1

        def __setstate__(self, state: object) -> None:
            path.touch()

    assert described([Model(), Model]) == "[Model(rate=0.5), Model]"
    assert not path.exists()


def test_an_open_file_of_xarray_does_not_hide_its_neighbours() -> None:
    class Manager:
        def __getstate__(self) -> str:
            return "rain.nc"

        def __reduce__(self) -> tuple[object, ...]:
            return reduce_open_file(self)

    text = described([7, Manager()])
    assert text.startswith("[7, ")
    assert "'rain.nc'" in text
