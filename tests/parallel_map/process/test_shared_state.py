"""A map is refused if workers see its items share a generator, or fill the program's list."""

import builtins
import copy
import itertools
import random
import subprocess
import sys
import warnings

import numpy as np
import pytest

import parallelz
from parallelz import UnsafeMap

pytestmark = [
    pytest.mark.process,
    pytest.mark.forks,
    pytest.mark.usefixtures("back_end"),
    # A filter that ignores the earlier warning would also allow the map.
    pytest.mark.filterwarnings("default::parallelz.CorrectnessWarning"),
    pytest.mark.filterwarnings("ignore:.*not being cached. a task has drawn"),
]


@pytest.fixture(params=["map", "cached", "imap"])
def run(request, tmp_path):
    function = parallelz.imap if request.param == "imap" else parallelz.map
    options = {"cache": tmp_path} if request.param == "cached" else {}
    return lambda f, items: list(function(f, items, n=2, progress=False, **options))


def test_items_that_draw_from_one_generator_are_refused_each_time(run):
    rng = np.random.default_rng(0)
    for _ in range(2):  # the first attempt must not fill the cache
        with pytest.raises(UnsafeMap, match=r"'rng'.*parallelz\.rng\(\).*seed=1\)") as caught:
            run(lambda k: k + rng.random(), range(2))
        assert not getattr(caught.value, "results", None)
        assert "view" not in str(caught.value)


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")
def test_a_generator_in_a_frozendict_is_refused(run):
    settings = builtins.frozendict(rng=np.random.default_rng(0))
    with pytest.raises(UnsafeMap, match="random"):
        run(lambda k: k + settings["rng"].random(), range(2))


def test_the_earlier_warning_names_no_option_of_views():
    rng = random.Random(1)
    with pytest.warns(parallelz.CorrectnessWarning, match="pass seed= to map") as warned:
        parallelz.map(lambda k: k and rng.random(), range(2), n=2, progress=False)
    assert not any("view" in str(each.message) for each in warned)


def test_a_generator_that_only_one_item_draws_from_is_no_obstacle(run):
    rng = random.Random(1)
    first = random.Random(1).random()
    assert run(lambda k: k == 2 and rng.random(), range(4)) == [False, False, first, False]


def test_generators_in_the_same_state_are_not_shared():
    generators = [random.Random(1) for _ in range(12)]
    drawn = parallelz.map(lambda rng: rng.random(), generators, n=2, progress=False)
    assert drawn == [random.Random(1).random()] * 12


def test_a_seed_sequence_or_bit_generator_that_all_items_share_is_refused():
    root, bits = np.random.SeedSequence(1), np.random.PCG64(1)

    def spawned(seed):
        return np.random.default_rng(seed.spawn(1)[0]).random()

    for function, items, advice in [
        (lambda _: spawned(root), range(4), r"'root'.*spawn\(count\).*copy\.copy"),
        (spawned, [root] * 4, "several tasks.*spawn"),
        (lambda _: np.random.Generator(bits).random(), range(4), r"'bits'.*parallelz\.rng"),
    ]:
        with pytest.raises(UnsafeMap, match=advice):
            parallelz.map(function, items, n=2, progress=False)


@pytest.mark.filterwarnings("error::parallelz.CorrectnessWarning")
def test_seeds_that_are_an_axis_or_are_only_read_are_no_obstacle():
    root, bits = np.random.SeedSequence(1), np.random.PCG64(1)

    def spawned(seed):
        return np.random.default_rng(seed.spawn(1)[0]).random()

    def rewound(state):
        bits.state = state
        return bits.random_raw()

    # All the evenly spaced items of this grid have the first seed.
    cells = [*itertools.product(range(4), root.spawn(2), range(10))]
    assert len({*parallelz.map(lambda cell: spawned(cell[1]), cells, n=2, progress=False)}) == 2
    for function, items in [
        (lambda k: (spawned(copy.copy(root)), bits.jumped(k).random_raw()), range(4)),
        (rewound, [np.random.PCG64(k).state for k in range(4)]),
    ]:
        assert parallelz.map(function, items, n=2, progress=False) == [*map(function, items)]


@pytest.mark.parametrize("name", ["Sobol", "Halton"])
def test_a_sequence_of_points_is_refused_unless_tasks_rewind_it(name):
    points = getattr(pytest.importorskip("scipy.stats.qmc"), name)(2, rng=1)

    def part(k):
        return points.reset().fast_forward(k + 1).random(1).tolist()

    with pytest.raises(UnsafeMap, match=r"'points'.*before the map"):
        parallelz.map(lambda _: points.random(1), range(4), n=2, progress=False)
    assert parallelz.map(part, range(4), n=2, progress=False) == [*map(part, range(4))]


def test_coroutines_that_draw_are_refused():
    rng = random.Random(1)

    async def draw(_):
        return rng.random()

    with pytest.raises(UnsafeMap):
        parallelz.map(draw, range(2), n=2, chunksize=1, progress=False)


def test_only_a_filter_that_names_the_error_allows_the_map():
    rng = random.Random(1)

    def jitter(_):
        return rng.random() < 1

    warnings.simplefilter("ignore")
    warnings.simplefilter("ignore", (FutureWarning, UserWarning))
    with pytest.raises(UnsafeMap) as caught:
        parallelz.map(jitter, range(4), n=2, progress=False)
    (note,) = (each for each in caught.value.__notes__ if "filterwarnings" in each)
    exec(note[note.index("warnings.") :].removesuffix("."), {"warnings": warnings})
    assert parallelz.map(jitter, range(4), n=2, progress=False) == [True] * 4


FILLING = """
import parallelz

def fill(k):
    rows.append(k)

def remember(k):
    if k not in memo:
        memo[k] = k * k
    print(memo[k])

rows, memo = [], {}
for run in parallelz.map, lambda *args, **options: list(parallelz.imap(*args, **options)):
    run(remember, [2, 2], n=1, progress=False)
    try:
        run(fill, range(4), n=2, progress=False)
    except parallelz.UnsafeMap as error:
        print(error)
print(len(rows), len(memo))
"""


def test_a_filled_list_that_the_program_reads_is_refused_but_a_memo_is_not(tmp_path):
    (tmp_path / "script.py").write_text(FILLING)
    said = subprocess.check_output([sys.executable, "script.py"], cwd=tmp_path, text=True)
    assert said.count("4\n4\nthe function returns nothing, and changes 'rows'") == 2
    assert said.count("results = parallelz.map(f, items)") == 2


NAMESAKES = """
import math, parallelz, helpers

class Writer:
    def write(self, k):
        self.log.append(k)
    def keep(self, k):
        self.kept.append(k)

def in_closure():
    local = []
    run("closure", lambda k: local.append(k))
    return len(local)

total = 0
def add(k):
    global total
    total += k

def run(label, f):
    try:
        parallelz.map(f, range(2), n=1, progress=False)
    except parallelz.UnsafeMap:
        print(label)

names, values, count, writer = [], [], 0, Writer()
writer.log, writer.kept = [], []
run("global of a module", lambda k: names.append(k))
run("method of a dict", lambda k: values.append(k))
run("function of a module", writer.write)
run("global of the script", helpers.tally)
run("attribute", writer.keep)
run("module", helpers.fill)
run("import", helpers.fill_late)
in_closure()
run("sum", add)
from helpers import late
{}.values(), math.log(count + 1), writer.kept, helpers.rows, late, total
"""
NAMESAKES_MODULE = """
names, rows, late, count = ["a"], [], [], 0
first = names[0]

def tally(k):
    global count
    count += 1

def fill(k):
    rows.append(k)

def fill_late(k):
    late.append(k)
"""


def test_reading_another_variable_of_the_same_name_is_no_obstacle(tmp_path):
    (tmp_path / "script.py").write_text(NAMESAKES)
    (tmp_path / "helpers.py").write_text(NAMESAKES_MODULE)
    said = subprocess.check_output([sys.executable, "script.py"], cwd=tmp_path, text=True)
    assert said.splitlines() == ["attribute", "module", "import", "closure", "sum"]


CACHED_FILLING = """
import warnings, parallelz

def fill(k):
    if k >= first:
        rows.append(k)

def note(k):
    unread.append(k)

def run(f):
    try:
        parallelz.map(f, range(40), n=2, cache="cache", progress=False)
    except parallelz.UnsafeMap:
        print("refused")
    found = parallelz.map(f, range(40), cache="cache", compute=False)
    print(sum(k >= first for k in found))  # the refusal may have stopped earlier items

if __name__ == "__main__":
    rows, unread = [], []
    for first in 0, 0, 39, 39:
        run(fill)
    run(note)
    warnings.filterwarnings("ignore", "the function returns nothing")
    run(fill)
    print(rows)
"""


def test_only_harmless_fills_are_cached(tmp_path):
    (tmp_path / "script.py").write_text(CACHED_FILLING)
    said = subprocess.check_output([sys.executable, "script.py"], cwd=tmp_path, text=True)
    assert said.split() == ["refused", "0"] * 4 + ["1", "1", "[]"]


AGENTS = """
import random, types, parallelz

class Agent:
    def step(self):
        return world.rng.random()

world = types.SimpleNamespace(rng=random.Random(1), agents=[Agent() for _ in range(4)])
try:
    print(parallelz.map(lambda agent: agent.step(), world.agents, n=1, progress=False))
except parallelz.UnsafeMap as error:
    print(error)
"""


def test_a_generator_in_the_global_that_holds_the_items_is_refused():
    done = subprocess.run(
        [sys.executable, "-c", AGENTS], capture_output=True, text=True, timeout=120, check=True
    )
    assert "several items have drawn from it" in done.stdout
