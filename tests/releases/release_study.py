"""A study whose results later programs read without this code; see `test_studies.py`.

    python release_study.py [save | larger]

It uses the folder ``cache`` and writes ``study.json``, both in the current directory. With
``save``, it also saves a map. With ``larger``, it only accepts the cells for a larger grid.
"""

import contextlib
import dataclasses
import datetime
import enum
import io
import json
import platform
import re
import sys
from pathlib import Path, PurePath
from typing import NamedTuple

import parallelz

CONFIG = {"sizes": [20, 10], "scale": 3}


class Method(enum.Enum):
    FAST = "fast"
    EXACT = "exact"

    def is_exact(self):
        return self is Method.EXACT


class Interval(NamedTuple):
    low: float
    high: float

    def width(self):
        return self.high - self.low


class Model:
    def __init__(self, weights):
        self.weights = weights

    def predict(self):
        return sum(self.weights)


@dataclasses.dataclass(frozen=True, slots=True)
class Fit:
    used: Method
    interval: Interval
    model: Model


def fit(size, method="fast", shift=0):
    return Fit(Method(method), Interval(shift, CONFIG["scale"] * size), Model([size]))


def describe(item):
    return {"kind": type(item).__name__}


def sweep(**options):
    grid = {"size": CONFIG["sizes"], "method": {"quick": "fast", "slow": "exact"}}
    return parallelz.sweep(fit, grid, seed=1, cache="cache", progress=False, **options)


if __name__ == "__main__":
    if sys.argv[1:2] == ["larger"]:
        CONFIG["sizes"].append(30)
        with contextlib.redirect_stderr(io.StringIO()) as said:
            assert sweep(compute=False) == []
        word = re.search(r"accept='(\w+)'", said.getvalue())
        count = len(sweep(compute=False, accept=word[1])) if word else 0
    else:
        count = len(sweep())
        cells = [{"size": 5, "shift": 1}]
        parallelz.sweep(fit, cells, seed=1, cache="cache", progress=False)
        items = [1.5, "text", datetime.date(2027, 1, 8), PurePath("a/b"), (1, None), [2]]
        parallelz.map(describe, items, cache="cache", progress=False)
    if sys.argv[1:] == ["save"]:
        with parallelz.Cluster(n=1) as rc:
            rc.load_balanced_view().map_sync(fit, [1, 2], save_as="fits")
    seen = {"python": platform.python_version(), "count": count}
    Path("study.json").write_text(json.dumps(seen) + "\n")
