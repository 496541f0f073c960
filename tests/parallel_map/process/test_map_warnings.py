"""`parallelz.map` says why a seed may not repeat, and why a cache does not help."""

import os
import subprocess
import sys

import pytest

from parallelz import PerformanceWarning

pytestmark = [pytest.mark.process, pytest.mark.slow]

NOISE = """
import random
rng = random.Random()
renewed = random.Random()
def trial(towns):
    return {town: town or rng.random() for town in towns}, repeatable()
def repeatable():
    global renewed
    renewed = random.Random(1)
    return renewed.random()
"""


@pytest.mark.linux(reason="only Linux forks")
@pytest.mark.parametrize(
    ("call", "hash_seed", "effect", "set_count"),
    [
        ("imap(noise.trial, iter(items), n=1, seed=1)", "random", "the same numbers", 1),
        ("map(noise.trial, items, n=1, seed=1)", "7", "the same numbers", 0),
        ("map(noise.trial, items, n=1, seed=1, context='spawn')", "", "will not repeat", 0),
    ],
)
def test_sets_and_generators_of_modules(tmp_path, call, hash_seed, effect, set_count):
    (tmp_path / "noise.py").write_text(NOISE)
    (tmp_path / "sweep.py").write_text(
        "import os, noise, parallelz\nos.environ['PYTHONHASHSEED'] = '1'  # too late\n"
        f"items = [{{'a', 'b'}}] * 3\nlist(parallelz.{call})"
    )
    said = subprocess.check_output(
        [sys.executable, "sweep.py"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        stderr=subprocess.STDOUT,
        text=True,
        timeout=120,
    )
    assert said.count("start Python with PYTHONHASHSEED") == set_count
    (line,) = (each for each in said.splitlines() if "random generator" in each)
    assert "'noise.rng'" in line
    assert effect in line


def test_the_cache_says_that_all_items_are_new(rc, tmp_path, capsys):
    view = rc.load_balanced_view()
    view.map_sync(abs, [1, 2], cache=tmp_path, chunksize=2)
    assert capsys.readouterr().err == ""
    view.map_sync(abs, [3, 4], cache=tmp_path)
    assert capsys.readouterr().err.endswith("unchanged, but all items are new\n")


@pytest.mark.parametrize("method", ["map_sync", "imap"])
def test_chunks_of_cached_coroutines_get_a_warning(rc, tmp_path, method):
    names = {"__name__": "__main__"}
    exec("async def fetch(page): return page", names)
    run = getattr(rc.load_balanced_view(), method)
    with pytest.warns(PerformanceWarning, match="chunksize has no effect"):
        assert [*run(names["fetch"], [1, 2], cache=tmp_path, chunksize=2)] == [1, 2]
