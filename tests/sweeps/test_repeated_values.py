"""The error for a repeated value gives the advice that fits it."""

import builtins
import cmath
import math

import pytest
from helpers_projects import needs_3_15

import parallelz


def sweep(values):
    return parallelz.sweep(lambda x: 1, {"x": values}, context="threads", n=1, progress=False)


@pytest.mark.parametrize(
    ("values", "advice"),
    [
        ([1, 1], "For replicates"),
        ([0.3, 0.1 + 0.2], "first 12 digits"),
        ([math.sqrt, cmath.sqrt], "its own name with a dict"),
    ],
)
def test_the_advice_fits_the_values(values, advice):
    with pytest.raises(ValueError, match=advice):
        sweep(values)


@needs_3_15
def test_a_frozendict_is_a_value_like_a_dict():
    assert sweep([builtins.frozendict(rate=1)]) == sweep([{"rate": 1}])
