"""Errors quote a user's value briefly, however large it is."""

import pytest

from parallelz.items.partition import check_chunksize
from parallelz.safe_strings import brief_repr


@pytest.mark.parametrize(
    "value",
    [(), (1,), [], [1, (2, b"3")], {"a": {1}, 2: {}}, set(), "x" * 58, "x" * 59, [*range(99)]],
)
def test_a_brief_repr_is_the_start_of_the_repr(value):
    text = repr(value)
    assert brief_repr(value) == (text if len(text) <= 60 else f"{text[:60]}...")


def test_a_repr_that_fits_in_no_memory_is_not_built():
    value = []
    for _ in range(20):
        value = [value] * 1000
    with pytest.raises(ValueError, match=r"^chunksize must be 1 or more, not \[.{59}\.\.\.$"):
        check_chunksize(value)


def test_a_container_that_holds_itself_is_quoted_as_by_repr():
    parts = [{}]
    parts[0]["all"] = parts
    assert brief_repr([parts, parts]) == repr([parts, parts])
