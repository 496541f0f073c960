"""Workers that are forked for one map use the program's data without any comparison."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.linux(reason="only Linux forks"),
]

ONE_MAP = """
from unittest import mock
from parallelz.options.map_mode import FRESH_LOOP_MODE
from parallelz.pool import cluster_pool, forks

def one_map(f, items, tasks_max=None, **flags):
    def for_one_call(cluster, _):
        return forks.Forks(cluster, [f, items], mode=FRESH_LOOP_MODE)

    with mock.patch.object(cluster_pool, "Forks", for_one_call):
        with cluster_pool.Pool(1, maxtasksperchild=tasks_max) as pool:
            return pool.view.map_sync(f, items, **flags)
"""


def run(directory, text):
    (directory / "one_map.py").write_text(ONE_MAP)
    (directory / "script.py").write_text("from one_map import one_map\n" + text)
    done = subprocess.run(
        [sys.executable, "script.py"],
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stderr


UNREAD = """
import functools
from pathlib import Path
import library

class Table(dict):
    def __reduce_ex__(self, protocol):
        reads.append(self)
        return super().__reduce_ex__(protocol)

class Rules:
    table = Table(a=1)
    def rate(self):
        return self.table["a"] + table["a"]

@functools.cache
def helper(key):
    return table[key]

def task(name, default=Table(a=100)):
    return rules.rate() + helper(str(name)) + default["a"]

reads, table, rules = [], Table(a=10), Rules()
assert one_map(task, ["a", Path("a")], tasks_max=1) == [121, 121]
assert one_map(functools.partial(library.reader_of(table), 2), ["a"]) == [20]
assert not reads
"""


def test_inherited_data_is_not_read_and_new_workers_have_it(tmp_path):
    library = "def reader_of(table):\n    return lambda factor, key: factor * table[key]\n"
    (tmp_path / "library.py").write_text(library)
    assert run(tmp_path, UNREAD) == ""


IDENTITY = """
class Body:
    def others(self):
        return sum(each is not self for each in bodies)

bodies = [Body(), Body(), Body()]
assert one_map(Body.others, bodies) == [2, 2, 2]
assert one_map(lambda body: body and bodies.index(body), [None, bodies[2]]) == [None, 2]
"""


def test_an_item_that_is_part_of_a_global_keeps_its_identity(tmp_path):
    assert run(tmp_path, IDENTITY) == ""


CACHED = """
table = {"a": 1}

def task(key):
    import late
    return table[key] * late.FACTOR

for value in (1, 2, 1):
    table["a"] = value
    assert one_map(task, ["a"], cache="results") == [3 * value]
"""


def test_the_keys_of_the_cache_follow_the_globals(tmp_path):
    (tmp_path / "late.py").write_text("FACTOR = 3\n")
    assert run(tmp_path, CACHED).count("Found 1 of 1 results") == 1


GENERATORS = """
import random
import library

class Walker:
    def step(self):
        return rng.random()

rng, walker = random.Random(1), Walker()
one_map(lambda _: walker.step(), [1])
one_map(library.drawer(), [1])
"""


def test_copied_random_generators_still_get_their_warning(tmp_path):
    (tmp_path / "library.py").write_text(
        "import random\ndef drawer():\n    own = random.Random(1)\n"
        "    return lambda _: own.random()\n"
    )
    errors = run(tmp_path, GENERATORS)
    assert "uses the random generator 'rng'" in errors
    assert "uses the random generator 'own'" in errors
