"""What a program has set or installed reaches its maps, or they warn."""

import os
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.process, pytest.mark.slow]

HEAD = """
import warnings
import parallelz

def mapped(f, items=range(4), **options):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", parallelz.CorrectnessWarning)
        values = parallelz.map(f, items, n=1, progress=False, **options)
    ours = [each for each in caught if each.category is parallelz.CorrectnessWarning]
    return values, " ".join(str(each.message) for each in ours)
"""


@pytest.fixture
def run(tmp_path):
    def run(script, **variables):
        (tmp_path / "job.py").write_text(HEAD + script)
        done = subprocess.run(
            [sys.executable, "job.py"],
            cwd=tmp_path,
            env=os.environ | variables,
            capture_output=True,
            text=True,
            timeout=240,
        )
        assert done.returncode == 0, done.stderr
        return done.stderr

    return run


@pytest.mark.usefixtures("back_end")
def test_a_seed_of_the_program_gives_a_warning_only_if_tasks_rely_on_it(run):
    run("""
import random
from random import seed
import numpy as np

def seeds_itself(x):
    seed(x), np.random.seed(x)
    return random.gauss(), np.random.rand()

def third_draws(x):
    return np.random.randint(9) if x == 2 else 0

expected = [*map(seeds_itself, range(4))]
assert mapped(seeds_itself) == (expected, "")
assert mapped(third_draws)[1].count("numpy.random.seed") == 1
with parallelz.using(n=1):
    assert mapped(seeds_itself) == (expected, "")
    assert mapped(third_draws, seed=1)[1] == ""
    assert mapped(lambda _: random.random, [0]) == ([random.random], "")
    assert "numpy.random.seed" in mapped(third_draws, chunksize=2)[1]
    assert mapped(third_draws)[1] == ""
    assert " random.seed" in mapped(lambda _: random.gauss())[1]
""")


@pytest.mark.usefixtures("back_end")
def test_maps_inside_a_seeded_task_repeat_and_leave_its_numbers_alone(run):
    run("""
import random
import numpy as np

def draw(_):
    return random.random(), np.random.rand(), parallelz.rng().random()

def nested(x):
    with parallelz.using(n=1):
        inner = [*parallelz.map(draw, [0]), *parallelz.imap(draw, [0])]
    return draw(x), *inner

(rows,), warning = mapped(nested, [0], seed=1)
assert len(set(rows)) == 3 and not warning, warning
with parallelz.using(n=1):
    assert mapped(nested, [0], seed=1) == ([rows], "")
    assert mapped(draw, [0], seed=1) == ([rows[0]], "")
    assert mapped(draw)[1] == ""
""")


def test_subclasses_of_arrays_keep_their_attributes_also_in_the_cache(run):
    run("""
import threading
import numpy as np

class Times(np.ndarray): ...
class Slotted(np.ndarray):
    __slots__ = ("unit",)
class Gaps(np.ma.MaskedArray): ...

def made(kind, unit="ms"):
    array = np.ones(3).view(kind)
    array.unit = unit
    if kind is Times:
        array.lock, array.whole = threading.Lock(), array
    if kind is Gaps:
        array[1] = np.ma.masked
    return array

kinds = [Times, Slotted, Gaps]
with parallelz.using(n=1):
    for cache in (None, "cache", "cache"):
        arrays, _ = mapped(made, kinds, cache=cache)
        assert [(type(each), each.unit) for each in arrays] == [(k, "ms") for k in kinds]
        assert arrays[0].whole is arrays[0] and arrays[2].tolist() == [1, None, 1]
    for unit in ("s", "h"):
        lazy = (made(kind, unit) for kind in kinds)
        assert mapped(lambda each: each.unit, lazy, cache="cache")[0] == [unit] * 3
        arrays[0].unit = unit
        assert mapped(lambda _: arrays[0].unit, [0])[0] == [unit]
""")


def test_the_cache_compares_a_lambda_only_with_itself(run):
    said = run("""
with parallelz.using(n=1):
    for slope in (1, 2):
        mapped(lambda x: slope * x, cache="cache")
    mapped(lambda x: -x, cache="cache")
""")
    assert said.count("slope") == 1


@pytest.mark.linux(reason="needs the locale C.UTF-8")
def test_the_locale_travels_and_is_part_of_the_key(run):
    run("""
import locale

with parallelz.using(n=1):
    for name in ("C", "C.UTF-8", "C"):
        locale.setlocale(locale.LC_TIME, name)
        for cache in (None, "cache"):
            found = mapped(lambda _: locale.setlocale(locale.LC_TIME), [0], cache=cache)
            assert found == ([name], ""), found
""")


def test_the_cosmology_of_astropy_travels_or_warns(run):
    pytest.importorskip("astropy")
    run("""
from astropy.cosmology import FlatLambdaCDM, default_cosmology

class Mine(FlatLambdaCDM): ...

def rate(z):
    return default_cosmology.get().H(z).value

with parallelz.using(n=1):
    for cosmology in ("WMAP7", FlatLambdaCDM(200 / 3, 0.3, 2.7, m_nu=[0, 0.1, 0.2])):
        with default_cosmology.set(cosmology):
            assert mapped(rate, [1], cache="cache") == ([rate(1)], "")
    assert mapped(rate, [1], cache="cache") == ([rate(1)], "")
    default_cosmology.set(Mine(50, 0.3))
    assert "default_cosmology" in mapped(rate, [1])[1]
""")


def test_an_upgrade_after_the_import_gives_a_warning(run, tmp_path):
    (site := tmp_path / "site-packages").mkdir()
    script = """
import importlib, pathlib, shutil

def install(name, version, variable="__version__"):
    site = pathlib.Path("site-packages")
    for old in site.glob(f"{name}-*"):
        shutil.rmtree(old)
    (info := site / f"{name}-{version}.dist-info").mkdir()
    (info / "METADATA").write_text(f"Name: {name}\\nVersion: {version}\\n")
    (site / f"{name}.py").write_text(f"number = {variable} = {version!r}")
    importlib.invalidate_caches()

install("stated", "1.1"), install("unstated", "1.1", "other")
import stated, unstated

def numbers(_):
    return stated.number, unstated.number

install("stated", "1.10")
(values,), warning = mapped(numbers, [0])
assert (values == numbers(0)) == (not warning), warning
_, warning = mapped(numbers, [0], context="spawn")
assert "stated 1.10 instead of 1.1 " in warning and "unstated" not in warning, warning
install("unstated", "2.0.1", "other")
assert "unstated 2.0.1 instead of 1.1 " in mapped(numbers, [0], context="spawn")[1]
"""
    paths = filter(None, [str(site), os.environ.get("PYTHONPATH")])
    run(script, PYTHONPATH=os.pathsep.join(paths))
