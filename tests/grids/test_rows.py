"""How results and failures become rows."""

import dataclasses
import functools
import warnings
from typing import NamedTuple

import numpy as np
import pytest

import parallelz
from parallelz import CorrectnessWarning, UsageWarning

sweep = functools.partial(parallelz.sweep, context="threads", n=1, progress=False)


class Pair(NamedTuple):
    low: int
    high: int


@dataclasses.dataclass
class Record:
    low: int
    high: Pair


def rows_for(*results, **options):
    return sweep(lambda k: results[k], {"k": range(len(results))}, **options)


def test_fields_become_columns():
    pair = Pair(1, 2)
    assert rows_for({"low": 1, "high": pair}, Record(1, pair), Pair(1, pair)) == [
        {"k": k, "low": 1, "high": pair} for k in range(3)
    ]


@pytest.mark.parametrize("result", [None, (1, 2), {1: 2}, np.ones(2), Record, KeyError("data")])
def test_anything_else_goes_into_one_column(result):
    [row] = rows_for(result, return_exceptions=True)
    assert [*row] == ["k", "result", "exception"]
    assert row["result"] is result
    assert row["exception"] == ""


def test_a_field_that_repeats_its_axis_is_dropped_unless_it_differs():
    assert rows_for({"k": 0.0}, {"k": np.int8(1)}) == [{"k": 0}, {"k": 1}]
    with pytest.warns(UsageWarning, match="'k' is taken.* 'result_k'"):
        assert rows_for({"k": 0}, {"k": 5})[1] == {"k": 1, "result_k": 5}
    with pytest.warns(UsageWarning):
        [row] = rows_for({"k": np.zeros(2), "result_k": 1, "exception": 2})
    assert [*row] == ["k", "result_result_k", "result_k", "result_exception"]


def test_a_field_that_some_results_lack_is_none_there():
    with pytest.warns(CorrectnessWarning, match=r"1 of 2 results had no field 'b'.* \(k=0\)"):
        rows = rows_for({"a": 1}, {"b": 2, "a": 3})
    assert rows == [{"k": 0, "a": 1, "b": None}, {"k": 1, "a": 3, "b": 2}]


def test_ints_among_floats_become_floats():
    rows = rows_for(0, np.int64(1), np.float32(0.5), True, 2**60 + 1)
    assert [type(row["result"]) for row in rows] == [float, float, np.float32, bool, int]
    rows = sweep(lambda x: repr(x), {"x": [0, 0.5]})
    assert repr(rows[0]) == "{'x': 0.0, 'result': '0'}"


def test_the_first_error_names_its_cell_and_has_the_finished_rows():
    with pytest.raises(ZeroDivisionError) as raised:
        sweep(lambda a, b: {"ratio": a / b}, {"a": [1], "b": [2, 0, 1]})
    assert "Its cell: a=1, b=0" in raised.value.__notes__
    assert raised.value.results == {0: {"a": 1, "b": 2, "ratio": 0.5}}


def test_failed_rows_have_a_text_and_cause_one_warning():
    with warnings.catch_warnings(record=True, action="always") as caught:
        rows = sweep(lambda k: {"letter": "a"[k]}, {"k": [1, 0, 2]}, return_exceptions=True)
    failure = {"letter": None, "exception": "IndexError: string index out of range"}
    assert rows == [
        {"k": 1, **failure},
        {"k": 0, "letter": "a", "exception": ""},
        {"k": 2, **failure},
    ]
    [warning] = caught
    assert (warning.category, warning.filename) == (CorrectnessWarning, __file__)
    assert str(warning.message).startswith("2 of 3 cells failed")
