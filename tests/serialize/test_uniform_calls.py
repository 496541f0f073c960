"""The shortcuts for uniform calls give the same arguments as any other pickle."""

from __future__ import annotations

from fractions import Fraction

import pytest

from parallelz.protocol.buffers import INLINE_BYTES_MAX
from parallelz.serialize import payload
from parallelz.serialize.item_loader import load_calls
from parallelz.serialize.uniform_calls import dump_uniform


def dump(calls, watched=frozenset(), bytes_max=2**20):
    return dump_uniform(calls, watched, bytes_max)


def calls_with(arguments):
    return [(payload.PLAIN, (each,), {}) for each in arguments]


@pytest.mark.parametrize(
    "arguments", [[1, 2.5, None, True, 10**30], ["", "\udc80é"], [(1, "a"), (), (0.5, None)]]
)
def test_flat_calls_load_together_and_alone(arguments: list[object]) -> None:
    calls = calls_with(arguments)
    items = dump(calls)
    assert repr([*load_calls(items, 0)]) == repr([*map(payload.load, items)]) == repr(calls)


@pytest.mark.parametrize(
    "argument",
    [[1], ([1],), ((1,),), Fraction(1), "x" * INLINE_BYTES_MAX, "x" * 100_000, (0.5,) * 2000],
    ids=["list", "inner list", "nested", "object", "string", "two parts", "long tuple"],
)
def test_calls_with_mutable_or_large_arguments_are_not_flat(argument: object) -> None:
    assert dump([(payload.PLAIN, (argument,), {})]) is None
    assert dump([(payload.PLAIN, (), {"keyword": argument})]) is None


@pytest.mark.parametrize("dtype", ["f8", ">f4", "u1", "?", "c16", "q", "l"])
@pytest.mark.parametrize("shape", [(1,), (5,), (40, 3)])
def test_rows_of_an_array_arrive_like_single_arrays(dtype: str, shape: tuple[int]) -> None:
    np = pytest.importorskip("numpy")

    def seen(call):
        (array,) = call[1]
        return array.dtype.str, array.shape, array.tolist(), array.flags.writeable

    matrix = np.random.default_rng(0).integers(0, 200, (8, *shape)).astype(dtype)
    for rows in (matrix, matrix[:, ::-1]):
        calls = calls_with(rows)
        expected = [seen(payload.load(*payload.dump(call))) for call in calls]
        items = dump(calls)
        assert [*map(seen, load_calls(items, 0))] == expected
        assert [seen(payload.load(item)) for item in items] == expected


def test_arrays_that_differ_or_that_the_function_has_are_not_uniform() -> None:
    np = pytest.importorskip("numpy")
    first = np.zeros((2, 2))
    others = [first.T, first.astype("i8"), np.zeros(4), np.ma.array(first), 0.0]
    others.append(first.view(np.dtype("f8", metadata={"unit": "m"})))
    for other in others:
        assert dump(calls_with([first, other])) is None
    for alone in (first.T, np.zeros(0), np.zeros(2, object), np.zeros(INLINE_BYTES_MAX, "u1")):
        assert dump(calls_with([alone])) is None
    assert dump(calls_with([first]), watched={id(first)}) is None
    assert len(dump(calls_with([first] * 10), bytes_max=100)) == 4


def test_a_tuple_that_a_call_has_twice_needs_a_memo():
    points = [(x, x + 1) for x in range(3)]
    assert dump([(payload.PLAIN, (each, each), {}) for each in points]) is None
    assert dump([(payload.PLAIN, (each, points[0]), {}) for each in points[1:]]) is not None
