"""Workers that are not forks, as on macOS and Windows, write to the streams of the program."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.process, pytest.mark.slow]

PROGRAM = """
import multiprocessing, os, sys
from parallelz import Pool

def shout(letter):
    os.write(2, letter.encode())
    sys.stdout.write(letter * 3_000_000)

print("before", end="")
with Pool(1, maxtasksperchild=1, context=multiprocessing.get_context("spawn")) as pool:
    pool.map(shout, "xy", chunksize=1)
print("after", end="")
"""


def test_all_output_of_a_worker_and_its_replacement_arrives_and_nothing_else(tmp_path):
    (script := tmp_path / "script.py").write_text(PROGRAM)
    done = subprocess.run(
        [sys.executable, script], capture_output=True, timeout=200, check=True
    )
    assert done.stderr == b"xy"
    assert (done.stdout.count(b"x"), done.stdout.count(b"y")) == (3_000_000, 3_000_000)
    assert (done.stdout[:7], done.stdout[-6:]) == (b"beforex", b"yafter")
