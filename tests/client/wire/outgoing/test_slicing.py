"""Calls with only numbers are not pickled, and arrive exactly as they were."""

import enum
import pickle

import pytest
from hypothesis import given
from hypothesis import strategies as st

from parallelz.client.wire.outgoing.slicing import number_slices
from parallelz.protocol.slices import FLAT_COUNT_MAX
from parallelz.serialize.item_loader import load_calls
from parallelz.serialize.payload import PLAIN

Flag = enum.IntEnum("Flag", "ON")
numbers = st.sampled_from(
    [0, -1, 2**63 - 1, 2**63, True, Flag.ON, -0.0, 0.5, float("nan"), None]
)
items = numbers | st.lists(numbers, max_size=2).map(tuple)


@given(st.lists(st.lists(items, min_size=1, max_size=3), min_size=1, max_size=2))
def test_whatever_becomes_numbers_arrives_unchanged(sequences):
    for found in number_slices(PLAIN, sequences):
        expected = repr([*zip(*sequences, strict=False)])
        assert repr([*load_calls(found, 0)]) == expected
        assert repr([pickle.loads(each)[1] for each in found]) == expected


@pytest.mark.parametrize(
    "sequences", [[[1.5, 2.5]], [[(1, 0.5), (2, 1.5)]], [range(2), (0.5, 1.5, 2.5)]]
)
def test_usual_parameters_are_numbers(sequences):
    (found,) = number_slices(PLAIN, sequences)
    assert [*load_calls(found, 1)] == [*zip(*sequences, strict=False)][1:]


def test_numbers_end_before_the_first_slice_with_something_else():
    sequence = [*range(FLAT_COUNT_MAX + 5), "text", *range(FLAT_COUNT_MAX)]
    assert [*map(len, number_slices(PLAIN, [sequence]))] == [FLAT_COUNT_MAX]


def test_slices_of_many_numbers_in_each_call_are_no_larger_than_others():
    for sequences in ([[(0.5,) * 64] * 5000], [[0.5] * 5000] * 64):
        assert [*map(len, number_slices(PLAIN, sequences))] == [4096, 904]
