"""A script that saves maps with a release, and reads and completes them with a later version.

python release_saved.py save | same-python | other-python
"""

import dataclasses
import enum
import os
import sys

import numpy as np

import parallelz


class Mode(enum.Enum):
    FAST = 0
    EXACT = 1


@dataclasses.dataclass
class Fit:
    mode: Mode
    total: int


def fit(mode, table):
    if mode is Mode.EXACT and not os.path.exists("mended"):
        raise OSError("not yet")
    return Fit(mode, scale * int(table.sum()))  # noqa: F821 - it is pushed


def mended(mode, table):
    return Fit(mode, -scale if mode is Mode.EXACT else 0)  # noqa: F821


def save(rc):
    rc[:].push({"scale": 2}, persist=True, block=True)
    for name in ("again", "mended"):
        rc.load_balanced_view().map_sync(
            fit, Mode, [np.ones(2100)] * 2, save_as=name, return_exceptions=True
        )


def complete(rc):
    first, failed = parallelz.load("again")
    assert first == Fit(Mode.FAST, 4200)
    assert isinstance(failed, OSError)
    assert rc.resubmit("mended", function=mended).get() == [first, Fit(Mode.EXACT, -2)]
    if sys.argv[1] == "same-python":
        os.mkdir("mended")
        assert rc.resubmit("again").get() == [first, Fit(Mode.EXACT, 4200)]


if __name__ == "__main__":
    with parallelz.Cluster(n=1) as client:
        (save if sys.argv[1] == "save" else complete)(client)
