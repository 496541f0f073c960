"""A change to a module is in the key of a cached map only where the key cannot see it."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.process, pytest.mark.slow]

LAB = """
import os, threading
RATE, path, own = 1, None, threading.local()
def stem(name): return os.path.splitext(name)[0]
def scaled(x): return RATE * x
def per_thread(x): return getattr(own, "rate", 1) * x
def force(x): return x
def pushed(x): return force(x)
class Item:
    def run(self): return RATE
def run(item): return item.run()
"""

SCRIPT = """
import json, pathlib, parallelz, lab
def changes_in_key(f, items):
    assert parallelz.map(f, items, cache=f.__name__, progress=False) == [*map(f, items)]
    (about,) = pathlib.Path(f.__name__).glob("*/*/about.json")
    return [k for k in json.loads(about.read_text())["parts"] if k.startswith("your change")]
lab.path, lab.RATE, lab.own.rate, lab.force = "results/today", 2, 3, lambda x: -x
calls = {lab.stem: "a.csv", lab.scaled: 1, lab.per_thread: 1, lab.pushed: 1}
calls[lab.run] = lab.Item()
with parallelz.using(n=1, store="none"):
    print(json.dumps({f.__name__: changes_in_key(f, [item]) for f, item in calls.items()}))
"""


def test_only_changes_that_could_go_unnoticed_are_in_the_key(tmp_path):
    (tmp_path / "lab.py").write_text(LAB)
    (tmp_path / "main.py").write_text(SCRIPT)
    printed = subprocess.check_output([sys.executable, "main.py"], cwd=tmp_path)
    assert json.loads(printed) == {
        "stem": [],
        "scaled": [],
        "per_thread": ["your change to lab.own.rate"],
        "pushed": ["your change to lab.force"],
        "run": ["your change to lab.RATE"],  # engines do not compare what an item's code reads
    }
