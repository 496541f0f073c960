"""A cached sweep grows, is looked at, and keeps its results across an edit."""

import contextlib
import glob
import io
import re
import warnings

import pytest
from helpers_sweep_histories import check_history
from helpers_web_service import defined
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

import parallelz
from parallelz import Cache, CannotCache

STUDY = """
import os, parallelz
from typing import NamedTuple

SCALE = 1

class Outcome(NamedTuple):
    value: float
    stamp: bytes

def growth(size):
    return SCALE / size

def simulate(size, rep=0):
    return Outcome(growth(size) + parallelz.rng().random(), os.urandom(8))
"""
MEND = "SCALE / size", "SCALE / size if size else 0"
GRID = {"size": [0, 1, 2, 4]}


class Study:
    """A script that can be edited. `said` is what its last sweep has printed."""

    def __init__(self, cache, source=STUDY):
        self.cache, self.source, self.said = cache, source, ""

    def edit(self, old, new):
        assert old in self.source
        self.source = self.source.replace(old, new)

    def run(self, grid=GRID, **options):
        usual = {"seed": 1, "cache": self.cache, "context": "threads", "progress": False}
        with contextlib.redirect_stderr(io.StringIO()) as said, warnings.catch_warnings():
            warnings.filterwarnings("ignore", ".* cells? failed")
            try:
                f = defined(self.source)["simulate"]
                return parallelz.sweep(f, grid, return_exceptions=True, **usual | options)
            finally:
                self.said = said.getvalue()

    def words(self, grid=GRID, **options):
        self.run(grid, compute=False, **options)
        return re.findall(r"accept='(\w+)'", self.said)


@pytest.fixture
def study(tmp_path):
    return Study(tmp_path / "cache")


def test_looking_returns_only_stored_rows(study):
    assert study.run(compute=False) == []
    assert study.said.endswith(
        " does not exist\nFound 0 of 4 results of simulate in the cache\n"
    )
    rows = study.run({"size": [2, 0, 1]})
    assert study.run(compute=False) == [rows[2], rows[0]]
    assert study.said == "Found 2 of 4 results of simulate in the cache\n"
    assert Cache(study.cache).list()[0].result_count == 2


def test_a_value_that_many_cells_share_keeps_their_keys_and_causes_no_warning(study):
    study.edit("rep=0", "rep, limit, layers")
    shared = {"limit": [None], "layers": [[8, 8]]}
    for grid in (shared, shared | {"layers": [8]}):
        rows = study.run({"size": [1], "rep": range(9), **grid})
        assert study.run({"rep": [4], **grid, "size": [1]}) == [rows[4]]


def test_a_map_returns_what_is_stored_by_index(tmp_path):
    options = {"cache": tmp_path, "context": "threads", "progress": False}
    parallelz.map(abs, [-3, -1], **options)
    assert parallelz.map(abs, [-1, -2, -3], compute=False, **options) == {0: 1, 2: 3}
    assert parallelz.map(abs, [], compute=False, **options) == {}


@pytest.mark.parametrize("seed", [None, 1])
def test_a_default_that_becomes_an_axis_keeps_its_cells(study, seed):
    old = study.run({"size": [1]}, seed=seed)
    grid = {"rep": [0, 1], "size": [1]}
    if seed:
        assert study.run(grid, compute=False) == []
        assert "all cells are new. If you have added an axis, see seed_ignores" in study.said
    new = study.run(grid, seed=seed, seed_ignores=["rep"] * bool(seed))
    assert [row["stamp"] == old[0]["stamp"] for row in new] == [True, False]


def test_a_word_accepts_one_edit_and_no_other(study):
    first = study.run()
    study.edit(*MEND)
    [word] = study.words()
    assert "has 3 more. Since then, the code of growth has changed." in study.said
    mended = study.run(accept=word)
    assert "Accepted 3 results" in study.said
    assert "because they vary: result.stamp" in study.said
    assert (mended[1:], mended[0]["exception"]) == (first[1:], "")
    Cache(study.cache).clear(Cache(study.cache).list()[1])
    assert study.run(accept=word) == mended
    assert study.said == (
        "Found 4 of 4 results of simulate in the cache,"
        " which has 3 accepted from earlier code\n"
    )
    study.edit("else 0", "else 1")
    assert study.run(accept=word, compute=False) == []
    assert "has no effect" in study.said
    [word] = study.words()
    with pytest.raises(CannotCache, match=r"result.value of item 0 \({'size': 0}\) was 0\."):
        study.run(accept=word)
    assert study.run(accept=word, check=False) == mended


def test_a_new_parameter_is_an_edit(study):
    first = study.run()
    study.edit("rep=0", "rep=0, shift=0")
    study.edit("growth(size) +", "growth(size) + shift +")
    grid, options = GRID | {"shift": [0, 1]}, {"seed_ignores": ["shift"]}
    [word] = study.words(grid, **options)
    rows = study.run(grid, accept=word, **options)
    assert [row["stamp"] for row in rows[::2]] == [row["stamp"] for row in first]
    assert rows[3]["value"] == pytest.approx(rows[2]["value"] + 1)


@pytest.mark.parametrize(
    ("old", "new", "options"),
    [
        ("SCALE = 1", "SCALE = 2", {}),
        ("rep=0", "rep=1", {}),
        ("rep=0", "rep=1, shift=0", {}),
        ("    stamp: bytes", "    stamp: bytes\n    more: int", {}),
        ("", "", {"seed": 2}),
        ("", "", {"seed": None}),
    ],
)
def test_other_changes_are_not_offered(study, old, new, options):
    study.run()
    study.edit(*MEND)
    study.edit(old, new)
    assert study.words(**options) == []


@pytest.mark.parametrize(
    ("new", "grid", "text"),
    [
        ("SCALE / size * 1.01", GRID, "result.value of item 1 .* was .*, and is now"),
        ("SCALE / (size - 1)", GRID, "is now the error ZeroDivisionError"),
        (MEND[1], {"size": [9]}, "none of them belongs to these items"),
    ],
)
def test_nothing_is_taken_unless_the_test_passes(study, new, grid, text):
    study.run()
    study.edit(MEND[0], new)
    [word] = study.words()
    with pytest.raises(CannotCache, match=text):
        study.run(grid, accept=word)
    assert study.words() == [word]


def test_files_still_count_for_accepted_results(study, tmp_path):
    for size in GRID["size"]:
        (tmp_path / f"input{size}").write_text("1")
    start = str(tmp_path / "input")
    study.edit("import os,", "import pathlib, os,")
    study.edit(
        "    return SCALE",
        f"    pathlib.Path({start!r} + str(size)).read_text()\n    return SCALE",
    )
    study.run()
    study.edit(*MEND)
    (tmp_path / "input2").write_text("22")
    rows = study.run(accept=study.words()[0], compute=False)
    assert [row["size"] for row in rows] == [1, 4]
    assert "input2 has changed" in study.said


@pytest.mark.parametrize("decorator", ["", "@functools.cache\n"])
@pytest.mark.parametrize("was_read", [False, True])
def test_an_edit_that_reads_a_further_file_is_refused(study, tmp_path, decorator, was_read):
    for size in GRID["size"]:
        (tmp_path / f"input{size}").write_text("1")
    read = f"int(pathlib.Path({str(tmp_path / 'input')!r} + str(size)).read_text())"
    study.edit("import os,", "import functools, pathlib, os,")
    study.edit("def growth", f"{decorator}def growth")
    study.edit("    return SCALE", f"    {read if was_read else 1}\n    return SCALE")
    study.run()
    study.edit(MEND[0], f"SCALE / size * {read}")
    [word] = study.words()
    if was_read:
        study.run(accept=word)
        assert "Accepted 3 results" in study.said
    else:
        with pytest.raises(CannotCache, match=r"your code now uses .*input1, whose changes"):
            study.run(accept=word)
    (tmp_path / "input1").write_text("10")
    assert study.run()[1]["value"] >= 10


def test_accepted_results_need_no_room_in_a_full_cache(study):
    study.cache = Cache(study.cache, bytes_max=450_000)
    study.edit("urandom(8)", "urandom(100_000)")
    study.run()
    study.edit(*MEND)
    mended = study.run(accept=study.words()[0])
    assert study.run(compute=False) == mended
    assert "Found 4 of 4" in study.said


def test_a_library_function_depends_on_the_folder_that_it_lists(tmp_path):
    options = {"cache": tmp_path / "cache", "context": "threads", "progress": False}
    (data := tmp_path / "data").mkdir()
    for count in (1, 2):
        (data / f"{count}.txt").touch()
        [row] = parallelz.sweep(glob.glob, {"pathname": [f"{data}/*.txt"]}, **options)
        assert len(row["result"]) == count


# -- any history -----------------------------------------------------------------------


def _axis(*values):
    return st.lists(st.sampled_from(values), min_size=1, unique=True)


_AXES = {"rate": _axis(0.1, 0.5, 2.5), "kind": _axis("a", None, (1, 2)), "rep": _axis(0, 1, 2)}
_GRIDS = st.fixed_dictionaries(_AXES).flatmap(lambda k: st.permutations([*k.items()])).map(dict)
_EVENTS = ["run", "as cells", "interrupt", "harmless edit", "edit", "edit of a kind", "setting"]


@pytest.mark.slow
@settings(max_examples=20, deadline=None, phases=[Phase.generate])
@given(
    st.lists(
        st.tuples(_GRIDS, st.sampled_from(_EVENTS), st.integers(0, 5)), min_size=3, max_size=6
    )
)
def test_rows_equal_those_of_a_fresh_run_and_no_cell_runs_twice(steps):
    check_history(steps, context="threads")


@pytest.mark.slow
@pytest.mark.forks
@pytest.mark.linux(reason="forks")
@settings(max_examples=6, deadline=None, phases=[Phase.generate])
@given(
    st.lists(
        st.tuples(_GRIDS, st.sampled_from(_EVENTS), st.integers(0, 5)), min_size=3, max_size=5
    )
)
def test_the_same_holds_on_forks(steps):
    check_history(steps)
