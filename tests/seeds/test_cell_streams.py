"""The random numbers of a sweep's cells are a format. Never change the numbers in this file."""

import datetime
import enum
import hashlib
from pathlib import PureWindowsPath

import numpy as np
import pytest

import parallelz


class Kind(enum.Enum):
    SIR = 1


RECORDED = [
    (
        {"rep": 0, "layers": [8, 8], "kind": "sir", "beta": 0.1 + 0.2},
        '{"beta":0.3,"kind":"sir","layers":[8,8],"rep":0}',
        0.46096365485108604,
    ),
    (
        {"a": True, "b": 1.0, "c": -0.0, "d": 1 - 1e-15},
        '{"a":1,"b":1,"c":0,"d":1}',
        0.7966771013687464,
    ),
    (
        {"a": -2e-16, "b": 1e16, "c": 1 / 3, "d": -np.inf},
        '{"a":-2e-16,"b":10000000000000000,"c":0.333333333333,"d":-inf}',
        0.6905015919854869,
    ),
    (
        {"β": "é", "z": None, "Z": {"a b": 1, "a": ()}},
        r'{"Z":{"a":[],"a b":1},"z":null,"\u03b2":"\u00e9"}',
        0.29330074077914947,
    ),
    (
        {
            "a": datetime.date(2020, 1, 2),
            "b": datetime.datetime(2020, 1, 2, 3, tzinfo=datetime.UTC),
        },
        '{"a":"2020-01-02","b":"2020-01-02T03:00:00+00:00"}',
        0.19598231485293482,
    ),
    (
        {"a": Kind.SIR, "b": np.sin, "c": dict, "d": PureWindowsPath(r"in\a.csv")},
        '{"a":"SIR","b":"sin","c":"dict","d":"in/a.csv"}',
        0.08506000172048667,
    ),
    (
        {"a": np.float32(0.5), "b": np.int8(3), "c": np.str_("x"), "d": np.False_},
        '{"a":0.5,"b":3,"c":"x","d":0}',
        0.7496733665145584,
    ),
]


@pytest.mark.parametrize(("cell", "text", "number"), RECORDED)
def test_a_cell_draws_what_the_published_formula_gives(cell, text, number):
    index = int.from_bytes(hashlib.sha256(text.encode()).digest()[:16])
    wanted = np.random.default_rng(np.random.SeedSequence(7, spawn_key=(index,))).random()
    [row] = parallelz.sweep(
        lambda **_: parallelz.rng().random(), [cell], seed=7, context="threads", progress=False
    )
    assert row["result"] == wanted == number
