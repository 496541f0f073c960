"""Numbers and rows take short cuts between a program and its forks, which must not show."""

import numpy as np
import pytest

import parallelz

pytestmark = [
    pytest.mark.process,
    pytest.mark.forks,
    pytest.mark.linux(reason="only Linux forks the program"),
]


def test_numbers_keep_their_type_and_every_digit():
    nanoseconds = 1_700_000_000_123_456_789  # more digits than a float has
    numbers = [nanoseconds, np.int64(nanoseconds), np.int64(-(2**63)), np.int32(2**31 - 1)]
    numbers += [2**63, 0.1, np.float64(0.1), np.float32(0.1), True, np.True_]
    results = parallelz.map(lambda i: numbers[i], range(len(numbers)), n=2, progress=False)
    assert [(type(x), str(x)) for x in results] == [(type(x), str(x)) for x in numbers]


def test_a_write_to_a_record_does_not_reach_the_array_of_the_worker():
    stars = np.ones(40, dtype=[("mass", float), ("age", int)])

    def explode(star):
        star["mass"] = 0
        return star["mass"], stars["mass"].sum()

    assert parallelz.map(explode, stars, n=2, progress=False) == [(0, 40)] * 40
