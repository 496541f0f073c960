"""Which results a version takes over from another, and what it says about the rest."""

import builtins
import contextlib
import io
import json
import platform
import re
import sys
from functools import partial

import pytest
from helpers_web_service import defined

import parallelz
from parallelz import Cache, CannotCache
from parallelz.sweeps.grid import Grid

pytestmark = [pytest.mark.slow, pytest.mark.forks, pytest.mark.linux(reason="forks")]

TRIAL = """
def trial(method, rep=0):
    return {edition} if method == "gee" else rep
"""
SCALED = "def trial(size):\n    return {read} * size\n"
GRID = {"method": ["ols", "gee", "mixed"], "rep": range(4)}
OTHERS = GRID | {"method": ["ols", "mixed"]}
HINT = ". If the earlier results are still right, stop, and pass accept="


class Runner:
    """Runs sweeps with one cache. `said` is what the last has printed."""

    def __init__(self, folder):
        self.cache, self.said = Cache(folder), ""

    def __call__(self, f, grid, **options):
        with contextlib.redirect_stderr(io.StringIO()) as said:
            try:
                return parallelz.sweep(
                    f, grid, cache=self.cache, n=1, progress=False, **options
                )
            finally:
                self.said = said.getvalue()

    def words(self, f, grid, **options):
        self(f, grid, compute=False, **options)
        return re.findall(r"accept='(\w+)'", self.said)


@pytest.fixture
def run(tmp_path):
    return Runner(tmp_path / "cache")


def trial(edition):
    return defined(TRIAL.format(edition=edition))["trial"]


def scaled(config, read='CONFIG["scale"]'):
    return defined(SCALED.format(read=read), CONFIG=config)["trial"]


@pytest.mark.parametrize(("wrote", "reads"), [(True, True), (True, False), (False, False)])
def test_only_the_cells_of_the_call_are_accepted(run, wrote, reads):
    run(trial(1), GRID, copy=wrote)
    new, few = trial(2), GRID | {"method": ["ols"]}
    [word] = run.words(new, few, copy=reads)
    assert len(run(new, few, accept=word, compute=False, copy=reads)) == 4
    assert len(run(new, GRID, compute=False, copy=reads)) == 4
    assert "has 8 more" in run.said
    run(new, OTHERS, accept=word, copy=reads)
    assert "Accepted 4 results" in run.said
    run(new, OTHERS, accept=word, copy=reads)
    assert run.said.startswith("Found 8 of 8")
    with pytest.raises(CannotCache, match="was 1, and is now 2"):
        run(new, GRID, accept=word, copy=reads)
    assert [row["result"] for row in run(new, GRID, copy=reads)[4:8]] == [2] * 4


def test_cells_that_the_earlier_code_adds_later_are_not_accepted(run):
    run(trial(1), OTHERS)
    run(trial(2), OTHERS, accept=run.words(trial(2), OTHERS)[0])
    run(trial(1), GRID)
    assert len(run(trial(2), GRID, compute=False)) == 8


def test_accepted_cells_keep_their_times(run):
    run(trial(1), GRID)
    before = run.cache.rows(run.cache.list()[0], seconds=True)
    run(trial(2), OTHERS, accept=run.words(trial(2), OTHERS)[0], compute=False)
    [entry] = (each for each in run.cache.list() if each.accepted_count)
    assert run.cache.rows(entry, seconds=True) == [k for k in before if k["method"] != "gee"]


def test_a_changed_argument_is_named(run):
    f = defined("def trial(config, data, size, shift=0):\n    return size")["trial"]
    run(partial(f, {"a": 1}, [1], shift=1), {"size": [1]})
    for changed, text in [
        (partial(f, {"a": 1}, [2], shift=1), "the argument data has changed"),
        (partial(f, {"a": 1}, [1], shift=2), "the argument shift has changed"),
        (partial(f, {"a": 2}, [1], shift=1), "argument 1['a'] has changed"),
    ]:
        run(changed, {"size": [1]}, compute=False)
        assert run.said == f"Found 0 of 1 results of trial in the cache: {text}\n"


def test_a_word_for_other_cells_is_refused_even_without_a_test(run):
    run(trial(1), OTHERS)
    [word] = run.words(trial(2), OTHERS)
    with pytest.raises(CannotCache, match="none of them belongs to these items"):
        run(trial(2), {"method": ["gee"]}, accept=word, check=False)


@pytest.mark.parametrize(("method_count", "count"), [(2, 3), (7, 7), (14, 10)])
def test_the_test_has_as_many_methods_as_it_can(method_count, count):
    grid = Grid(
        {"size": [6, 12], "method": [*"abcdefghijklmn"[:method_count]], "rep": range(30)}
    )
    chosen = grid.unlike_cells(range(grid.count), None)
    assert len(chosen) == count
    assert len({grid.axes["method"].shown[k] for k in chosen}) == min(method_count, count)
    assert len({*grid.unlike_cells(range(grid.count), 100)}) == 100
    assert grid.unlike_cells([5, 9], 3) == [5, 9]


@pytest.mark.parametrize("read", ['CONFIG["scale"]', 'max(CONFIG["grid"]["size"])'])
def test_a_grid_that_grows_in_its_config_keeps_no_cell_unasked(run, read):
    # The script may have derived the setting of a library from the axis.
    small, large = ({"scale": 2, "grid": {"size": k}} for k in ([1, 2], [1, 2, 3]))
    run(scaled(small, read), small["grid"])
    assert run(scaled(large, read), large["grid"], compute=False) == []
    assert "Since then, CONFIG['grid']['size'] has changed. If" in run.said


def test_a_grid_that_is_taken_out_of_its_config_keeps_its_cells(run):
    for sizes in [1, 2], [1, 2, 3]:
        config = {"scale": 2, "grid": {"size": sizes}}
        grid = config.pop("grid")
        run(scaled(config), grid)
    assert run.said == "Found 2 of 3 results of trial in the cache\n"


@pytest.mark.parametrize(
    ("change", "text", "is_offered"),
    [
        ({"figure": "b.png"}, "CONFIG['figure'] has changed", True),
        ({"more": 1}, "CONFIG has the new entry ['more']", True),
        ({"scale": 3}, "CONFIG['scale'] has changed", False),
    ],
)
def test_other_changes_to_a_config_need_a_word_or_run_again(run, change, text, is_offered):
    config = {"scale": 2, "figure": "a.png", "sizes": [1, 2]}
    run(scaled(config), {"size": config["sizes"]})
    config = config | {"sizes": [1, 2, 3]} | change
    assert bool(run.words(scaled(config), {"size": config["sizes"]})) is is_offered
    run(scaled(config), {"size": config["sizes"]})
    assert run.said.startswith("Found 0 of 3")
    assert text in run.said
    assert (HINT in run.said) is is_offered


def test_a_new_keyword_beside_a_bound_config_is_not_offered(run):
    f = defined("def trial(config, size, shift=0):\n    return size + shift")["trial"]
    run(partial(f, {"a": 1}), {"size": [1]})
    assert run.words(partial(f, {"a": 1}, shift=1), {"size": [1]}) == []
    assert run.words(partial(f, {"a": 1, "b": 2}), {"size": [1]})


def test_neither_values_nor_keys_of_a_config_are_stored(run):
    run(scaled({"scale": 2, "users": {"alice": "hunter2"}}), {"size": [1]})
    stored = b"".join(k.read_bytes() for k in run.cache.directory.rglob("*.*"))
    assert b"entries" in stored
    assert not re.search(b"alice|hunter2", stored)


@pytest.mark.parametrize("field", ["", "made_with", "classes", "entries", "axes", "reads"])
def test_a_damaged_description_loses_no_result_and_is_written_again(run, field):
    config = {"scale": 2, "sizes": [1, 2]}
    rows = run(scaled(config), grid := {"size": config["sizes"]})
    [path] = run.cache.directory.rglob("more.json")
    whole = json.loads(path.read_text("utf-8"))
    for wrong in None, 3, [[]], {"a": {"b": []}}:
        path.write_text(json.dumps(whole | {field: wrong} if field else wrong), "utf-8")
        assert run.cache.list()[0].made_with.startswith("Python 3.")
        assert run(scaled(config | {"scale": 3}), grid, compute=False) == []
        assert run(scaled(config), grid, compute=False) == rows
        assert json.loads(path.read_text("utf-8"))["entries"] == whole["entries"]


@pytest.mark.parametrize(
    ("grid", "options", "end"),
    [
        ({"method": ["new"]}, {}, "the function is unchanged, but all cells are new"),
        (
            {"method": ["new"], "rep": [0, 1]},
            {},
            "are new. If you have added an axis, see seed_ignores",
        ),
        (
            {"method": [len]},
            {},
            "are new. A cell is also new after an edit of the code of its values",
        ),
        (
            GRID,
            {"context": "threads"},
            ": its results were computed by processes, and threads and processes share none",
        ),
        (GRID, {"copy": True}, "computed with copy=False, so only such maps find them"),
    ],
)
def test_a_sweep_that_finds_nothing_gives_only_reasons_that_apply(run, grid, options, end):
    run(trial(1), GRID, seed=1, copy=False)
    run(trial(1), grid, seed=1, compute=False, **{"copy": False} | options)
    assert run.said.endswith(f"{end}\n")


def test_earlier_results_are_advertised_only_if_they_have_these_cells(run):
    run(trial(1), OTHERS)
    run(trial(2), {"method": ["gee"]})
    assert run.said.endswith("the code of trial has changed\n")
    run(trial(3), OTHERS)
    assert "has changed" + HINT in run.said


def test_the_word_of_a_miss_keeps_the_results_after_a_patch_release(run, monkeypatch):
    rows = run(trial(1), GRID)
    was = platform.python_version()
    now = "{}.{}.99".format(*sys.version_info)
    monkeypatch.setattr(platform, "python_version", lambda: now)
    run(trial(1), GRID | {"rep": [0]})
    start, word = run.said.split(HINT)
    assert start.endswith(f"in the cache: Python is {now}, not {was}")
    assert run(trial(1), GRID, accept=word.strip("'\n")) == rows
    assert "Found 12 of 12" in run.said


def test_a_word_comes_with_its_own_edit_if_another_version_is_more_similar(run):
    run(scaled({"scale": 2}), {"size": [1]})
    edited = partial(scaled, read='1 * CONFIG["scale"]')
    run(edited({"scale": 3}), {"size": [1]})
    run(edited({"scale": 2}), {"size": [1]})
    assert (
        "CONFIG['scale'] has changed. Another version has results. Since then, the code of"
        " trial has changed. If they are still right, stop, and pass accept='"
    ) in run.said


def test_a_variable_that_edited_code_has_lost_is_no_reason(run):
    run(scaled({"scale": 2}), {"size": [1]})
    run(scaled({"scale": 2}, "2"), {"size": [1]}, compute=False)
    assert "the code of trial has changed\n" in run.said


def test_a_miss_names_the_variable_whose_text_is_a_folder(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    f = scaled({"scale": 2, "words": ["figures"]})
    run(f, {"size": [1]})
    (tmp_path / "figures").mkdir()
    (tmp_path / "figures/a.png").touch()
    run(f, {"size": [1]})
    assert run.said.endswith("is new, and the global variable 'CONFIG' names that folder\n")


def test_a_loop_of_maps_is_quiet_until_a_file_changes(run, tmp_path):
    (data := tmp_path / "data.txt").write_text("1")
    f = defined("def trial(size, path):\n    return path.read_text()")["trial"]
    lines = []
    for size in range(8):
        run(f, {"size": [size], "path": [data]}, context="threads")
        lines += run.said.splitlines()
    assert len(lines) == 4
    data.write_text("22")
    run(f, {"size": [0], "path": [data]}, context="threads")
    assert run.said.endswith("data.txt has changed\n")
    run(f, {"size": [0, 1], "path": [data]}, context="threads")
    assert (
        run.said
        == f"Found 1 of 2 results of trial in the cache; for another, {data} has changed\n"
    )


def test_looking_into_another_folder_names_it_and_leaves_it_empty(run):
    run.cache.directory.mkdir()
    assert run(trial(1), GRID, compute=False) == []
    assert f"{run.cache.directory} has none of this function" in run.said
    assert not any(run.cache.directory.iterdir())


def test_a_sweep_advises_its_cache_instead_of_saving():
    with pytest.raises(TypeError, match=r"cache=True\. To log out meanwhile, run your script"):
        parallelz.sweep(trial(1), GRID, save_as="night")


def test_cells_that_an_earlier_release_took_from_a_smaller_grid_are_found(run):
    small, large = (scaled({"scale": 9, "reps": count}) for count in (2, 3))
    rows = run(small, {"size": range(2)})
    [log] = run.cache.directory.glob("*/trial-*/*.log")
    rows += run(large, {"size": [2]})
    [folder] = {*run.cache.directory.glob("*/trial-*")} - {log.parent}
    origin = log.parent.name.removeprefix("trial-")
    (folder / f"same-{origin}-{log.stem}__0a1b2c3d.log").hardlink_to(log)
    assert run(large, {"size": range(3)}, compute=False) == rows


KEY = "k3y+0123456789abcdef"


def stored_bytes(run):
    return b"".join(k.read_bytes() for k in run.cache.directory.rglob("*") if k.is_file())


@pytest.mark.parametrize(
    "private",
    [
        f"http://127.0.0.1/{KEY}/tiles",
        "http://127.0.0.1/k3y%2B0123456789abcdef",
        "http://127.0.0.1/?token=of-a-file-0123456789",
        "postgresql://ann:0123456789@127.0.0.1/fish",
        "user=ann password=0123456789",
        (1, KEY),
    ],
)
def test_an_item_with_a_secret_is_not_stored(run, monkeypatch, private):
    monkeypatch.setenv("MAP_KEY", KEY)
    public = "http://127.0.0.1:80/key=cod/ann@example.org"
    parallelz.map(len, [private, public], cache=run.cache, n=1, progress=False)
    assert b"0123456789" not in stored_bytes(run)
    assert [row["item"] for row in run.cache.rows(run.cache.list()[0])] == [None, public]


def test_cells_defaults_and_members_with_secrets_are_not_stored(run, monkeypatch):
    monkeypatch.setenv("MAP_KEY", KEY)
    source = (
        "import enum\nclass Service(enum.Enum):\n    MAPS = KEY\n"
        "def fetch(site=KEY, api_key=None):\n    return len(Service)\n"
    )
    cells = [{}, {"site": f"{KEY}/a"}, {"site": {"auth": [KEY]}}, {"site": "open"}]
    run(defined(source, KEY=KEY)["fetch"], [*cells, {"api_key": "0123456789"}])
    assert b"0123456789" not in stored_bytes(run)
    rows = run.cache.rows(run.cache.list()[0])
    assert [row["site"] for row in rows] == [None, None, None, "open", None]


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")
def test_a_dict_may_label_a_value(run):
    for depth in 1, 2:
        rows = run(trial(1), {"method": {builtins.frozendict(depth=depth): f"tree {depth}"}})
        assert rows == [{"method": {"depth": depth}, "result": 0}]


def test_a_date_beyond_those_of_python_costs_no_other_item(run):
    pd, np = pytest.importorskip("pandas"), pytest.importorskip("numpy")
    items = [pd.Timestamp(np.datetime64("-5000-01-01")), 7]
    parallelz.map(bool, items, cache=run.cache, n=1, progress=False)
    rows = run.cache.rows(run.cache.list()[0])
    assert [row["item"] for row in rows] == ["-5000-01-01T00:00:00", 7]
