"""The names of states and the groups of failures that all views of a run share."""

from typing import get_args

import pytest

from parallelz.protocol.causes import cause_of, group_failures
from parallelz.protocol.messages import Status
from parallelz.protocol.states import STATES, by_state, is_failure


def test_every_status_has_a_state() -> None:
    assert set(STATES) == {*get_args(Status), "pending"}


def test_a_crash_is_a_failure_and_an_abort_is_not() -> None:
    counts = {"ok": 5, "error": 2, "engine-lost": 1, "timeout": 1, "aborted": 3}
    assert by_state(counts) == {"done": 5, "failed": 4, "aborted": 3}
    assert not is_failure("aborted")


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("did not converge (tile 7)", "did not converge (tile 1234)", True),
        ("No such file: 'north.csv'", "No such file: 'data/south.csv'", True),
        ("cannot open /data/a/x", "cannot open /scratch/b", True),
        ("has no attribute 'x'", "has no attribute 'shape'", False),
        ("unit m/s is unknown", "unit m/kg is unknown", False),
    ],
)
def test_messages_that_differ_in_numbers_or_files_have_one_cause(one, other, is_same) -> None:
    assert (cause_of("f", "E", one) == cause_of("f", "E", other)) is is_same


def test_the_largest_group_comes_first() -> None:
    groups = group_failures(["bad", "row 1", "row 2"], lambda text: cause_of("f", "E", text))
    assert list(groups.values()) == [["row 1", "row 2"], ["bad"]]
