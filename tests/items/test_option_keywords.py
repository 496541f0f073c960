"""A map warns of a keyword that its function also has, however that function is made."""

from __future__ import annotations

import functools
import inspect
import math

import pytest

from parallelz.items.arguments import check_keywords
from parallelz.warning_categories import UsageWarning


def draw(x, seed=0):
    return lambda: (x, seed)


def with_local(x):
    seed = x
    return seed


@functools.wraps(draw)
def wrapper(*args, **kwargs):
    return draw(*args, **kwargs)


class Model:
    def __call__(self, x, *, seed=0):
        return x, seed

    fit = functools.partialmethod(__call__)


@pytest.mark.parametrize(
    ("function", "name"),
    [
        (draw, "seed"),
        (wrapper, "seed"),
        (functools.partial(wrapper), "seed"),
        (functools.update_wrapper(functools.partial(abs), draw), "seed"),
        (functools.cache(draw), "seed"),
        (Model(), "seed"),
        (Model().__call__, "seed"),
        (Model().fit, "seed"),
        (round, "ndigits"),
    ],
)
def test_a_parameter_with_the_name_of_an_option_is_found(function, name):
    with pytest.warns(UsageWarning, match=f"{name}= is an option of the map"):
        check_keywords(function, 1, {name: 1})


@pytest.mark.filterwarnings("error")
def test_a_local_variable_is_no_parameter():
    check_keywords(with_local, 1, {"seed": 1})


@pytest.mark.parametrize(
    "function", [draw, functools.partial(draw, seed=1), Model().__call__, math.sqrt]
)
def test_other_options_need_no_signature(function, monkeypatch):
    with monkeypatch.context() as patch:
        patch.delattr(inspect, "signature")
        check_keywords(function, 1, {"chunksize": 1})
