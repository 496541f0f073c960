"""`Cache.rows` gives the table of a cached sweep or map, without its code."""

import datetime
import functools
import itertools
import os
import sys
import time
import warnings
import zoneinfo
from pathlib import Path, PurePath

import numpy as np
import pytest
from helpers_web_service import defined

import parallelz
from parallelz import Cache, CorrectnessWarning
from parallelz.cache import stored_items
from parallelz.cache.log_files import AUXILIARY
from parallelz.cache.shelf import CELLS, Shelf

SOURCE = """
import dataclasses, os

@dataclasses.dataclass
class Outcome:
    value: float
    stamp: bytes

def simulate(size, rep=0, extra=(), token="unset"):
    return Outcome(1 / size, os.urandom(8))
"""

pytestmark = pytest.mark.filterwarnings("error::parallelz.ParallelzWarning")


@pytest.fixture
def cache(tmp_path):
    return Cache(tmp_path / "cache")


@pytest.fixture
def sweep(cache):
    def sweep(grid, source=SOURCE, wrap=lambda f: f, **options):
        usual = {"cache": cache, "context": "threads", "progress": False}
        return parallelz.sweep(wrap(defined(source)["simulate"]), grid, **usual | options)

    return sweep


def rows_in(cache):
    [entry] = cache.list()
    return cache.rows(entry)


def rows_and_warning(cache):
    with pytest.warns(CorrectnessWarning) as told:
        rows = rows_in(cache)
    [warning] = told
    return rows, str(warning.message)


def files_in(cache):
    return {k: k.read_bytes() for k in cache.directory.glob("**/*") if k.is_file()}


def stored_item_count(cache):
    [folder] = cache._root.glob("*-*")
    pickles = [each[0] for key, each in Shelf(folder, 0).records() if key.endswith(CELLS)]
    return sum(len(each.keys()) for each in stored_items.item_records(pickles))


def test_the_rows_are_those_of_the_sweep_and_reading_writes_nothing(sweep, cache):
    noon = datetime.datetime(2027, 1, 8, 12, tzinfo=zoneinfo.ZoneInfo("UTC"))
    rows = sweep({"size": [4, 0.5], "extra": [(1, "a"), {"k": [2]}, Path("a/b"), len, noon]})
    files, entries = files_in(cache), cache.list()
    assert rows_in(cache) == rows
    assert (files_in(cache), cache.list()) == (files, entries)


def test_cells_come_in_the_order_of_their_first_run_and_with_defaults(sweep, cache):
    first = sweep({"size": [2, 1]})
    second = sweep({"rep": [1, 0], "size": [1, 2]})
    assert rows_in(cache) == [*(row | {"rep": 0} for row in first), *second[:2]]


def test_a_cell_that_lacks_an_axis_differs_from_one_with_none(sweep, cache):
    rows = sweep([{"size": 1}, {"size": 1, "extra": None}])
    assert rows_in(cache) == rows


def test_a_field_that_repeats_its_axis_gets_no_column(sweep, cache):
    rows = sweep({"path": [Path("a")]}, "def simulate(path): return {'path': path, 'n': 1}")
    assert rows_in(cache) == rows == [{"path": "a", "n": 1}]


def test_a_failed_cell_has_no_row_but_a_warning(sweep, cache):
    with pytest.warns(CorrectnessWarning, match="1 of 2 cells failed"):
        sweep({"size": [0, 1]}, return_exceptions=True)
    rows, warning = rows_and_warning(cache)
    assert ([row["size"] for row in rows], "lack 1 cell," in warning) == ([1], True)


def test_a_cut_log_gets_a_warning_and_a_deleted_one_an_error(sweep, cache):
    sweep({"size": range(1, 31)})
    [entry], [log] = cache.list(), cache.directory.rglob("*.log")
    os.truncate(log, log.stat().st_size * 2 // 3)
    rows, warning = rows_and_warning(cache)
    assert f"lack {30 - len(rows)} cells" in warning
    log.unlink()
    with pytest.raises(LookupError, match="may have been deleted"):
        cache.rows(entry)


@pytest.mark.parametrize("name", ["'data.txt'", "'dat' + chr(97) + '.txt'"])
def test_rows_from_two_states_of_a_file_get_a_warning(
    sweep, cache, tmp_path, monkeypatch, name
):
    monkeypatch.chdir(tmp_path)
    source = (
        "from pathlib import Path\ndef simulate(size):\n"
        "    with open('log.txt', 'a') as log: log.write('+')\n"
        "    Path('out', str(size)).write_text(str(size))\n"
        f"    return size * int(Path({name}).read_text())"
    )
    os.mkdir("out")
    for sizes in [1, 2], [3]:  # the same content is the same state
        Path("data.txt").write_text("1")
        sweep({"size": sizes}, source, n=1)
    assert [row["result"] for row in rows_in(cache)] == [1, 2, 3]
    Path("data.txt").write_text("100")
    sweep({"size": [1]}, source)
    assert "before and after a change of data.txt" in rows_and_warning(cache)[1]
    sweep({"size": [2, 3]}, source, n=1)
    assert [row["result"] for row in rows_in(cache)] == [100, 200, 300]


def test_an_entry_names_the_plain_constants_of_a_partial(sweep, cache, monkeypatch):
    monkeypatch.setenv("DB_PASSWORD", "sesame2")
    constants = {
        "rate": np.float64(0.5),
        "data": Path("a"),
        "raster": PurePath("/vsicurl/https://example.org/a.tif?sig=sesame4"),
        "server": PurePath("ftp://me:sesame5@example.org/a"),
        "signed": PurePath("a.tif?sig=sesame6"),
        "pwd": "sesame",
        "db": "sesame2",
        "password": 1234,
        "salt": "sesame3",
        "pin": 482913,
        "steps": 25_000,
        "note": "a b",
        "w": [1],
    }
    source = "def simulate(dataset, size, **more): return size"
    sweep({"size": [1]}, source, lambda f: functools.partial(f, "iris", **constants))
    shown = ", dataset = 'iris', rate = 0.5, data = 'a', steps = 25000"
    assert cache.list()[0].made_with.endswith(shown)
    ask = functools.partial(defined(source)["simulate"], "sesame", most=5)
    parallelz.map(ask, [1], cache=cache, context="threads", progress=False)
    assert cache.list()[0].made_with.endswith(", most = 5")
    assert not any(b"sesame" in data for data in files_in(cache).values())


@pytest.mark.parametrize(
    ("run", "options"),
    [
        (parallelz.sweep, {"context": "threads"}),
        pytest.param(parallelz.map, {}, marks=pytest.mark.process),
        pytest.param(parallelz.imap, {"seed": 1}, marks=pytest.mark.process),
        pytest.param(parallelz.map, {"retries": 1}, marks=pytest.mark.process),
    ],
    ids=["threads", "forks", "lazy", "cluster"],
)
def test_rows_have_the_time_of_each_task(cache, tmp_path, run, options):
    (data := tmp_path / "data").touch()

    def wait(pause):
        time.sleep(pause)
        return data.read_text() if pause == 0.1 else ""

    pauses = [0.2, 0, 0.1, 0.001]
    began_s = time.monotonic()
    items = {"pause": pauses} if run is parallelz.sweep else pauses
    list(run(wait, items, cache=cache, n=1, progress=False, **options))
    whole_s = time.monotonic() - began_s
    seconds = [row["seconds"] for row in cache.rows(cache.list()[0], seconds=True)]
    assert all(took_s >= 0.99 * pause for took_s, pause in zip(seconds, pauses, strict=True))
    assert sum(seconds) < whole_s
    assert "seconds" not in rows_in(cache)[0]


def test_a_result_without_a_time_has_none_and_a_taken_column_stays(sweep, cache):
    sweep({"seconds": [1, 2]}, "def simulate(seconds): return 0", n=1)
    [folder] = cache._root.glob("*-*")
    shelf = Shelf(folder, cache.bytes_max)
    first = next(each for each in shelf.records() if not each[0].endswith(AUXILIARY))
    os.utime(next(folder.glob("*.log")), (1, 1))
    shelf.add([first], "simulate", {})  # as an earlier release would
    with pytest.warns(parallelz.UsageWarning, match="'seconds' is taken"):
        rows = cache.rows(cache.list()[0], seconds=True)
    assert [(k["seconds"], k["task_seconds"] is None) for k in rows] == [(1, True), (2, False)]


def test_results_without_items_get_a_warning_and_a_dry_run_adds_them(sweep, cache, monkeypatch):
    with monkeypatch.context() as as_in_old_releases:
        as_in_old_releases.setattr(stored_items.Items, "note", lambda *_: None)
        whole = sweep({"size": [1, 2]})
    rows, warning = rows_and_warning(cache)
    assert sorted(row["value"] for row in rows if "size" not in row) == [0.5, 1]
    assert "compute=False" in warning
    sweep({"size": [2]}, compute=False)
    rows, warning = rows_and_warning(cache)
    assert (rows, "1 of 2" in warning) == ([whole[1], whole[0] | {"size": None}], True)
    sweep({"size": [1, 2]}, compute=False)
    assert rows_in(cache) == whole[::-1]


def test_a_key_with_several_results_has_the_latest_and_no_file_is_checked(
    sweep, cache, tmp_path
):
    source = "def simulate(name):\n with open(name) as file: return file.read()"
    for text in ("old", "newer"):
        (data := tmp_path / "data.txt").write_text(text)
        sweep({"name": [str(data)]}, source)
    data.unlink()
    assert rows_in(cache) == [{"name": str(data), "result": "newer"}]


def test_a_cell_with_several_keys_has_the_latest_and_a_warning(sweep, cache):
    sweep({"size": {"small": 1, "large": 4}})
    latest = sweep({"size": {"small": 2, "large": 4}})
    rows, warning = rows_and_warning(cache)
    assert (rows, "leave out 1 result," in warning) == (latest, True)


def test_a_result_has_the_label_that_its_value_had_last(sweep, cache):
    for axis in ({"a": 1, "b": 2}, {"b": 1, "a": 2}, {"a": 1, "b": 2}, {"a": 1, "b": 2}):
        rows = sweep({"size": axis})
        assert rows_in(cache) == rows
    assert stored_item_count(cache) == 6


def test_a_result_that_does_not_load_has_an_exception_and_one_warning(sweep, cache):
    sweep({"size": [0, 1, 2]}, "def simulate(size): return (lambda: 1) if size else 5")
    rows, warning = rows_and_warning(cache)
    assert rows[0] == {"size": 0, "result": 5, "exception": ""}
    assert rows[1]["result"] is None
    assert "a function of your script" in rows[1]["exception"]
    assert "2 of 3 cells" in warning


def test_damage_costs_only_its_own_record_and_the_next_run_repairs_it(sweep, cache):
    source, grid = "def simulate(size): return f'mark{size}' * 100", {"size": range(50)}
    whole = sweep(grid, source)
    for path, data in files_in(cache).items():
        path.write_bytes(data.replace(b"mark7", b"MARK7").replace(b"\x04size", b"\x04SIZE"))
    with pytest.warns(CorrectnessWarning):
        reasons = [row["exception"] for row in rows_in(cache)]
    assert [*filter(None, reasons)] == ["UnreadableResult: its record is damaged"]
    with warnings.catch_warnings(action="ignore"):
        sweep(grid, source)
    assert sorted(rows_in(cache), key=lambda row: row["size"]) == whole


def test_only_a_present_entry_has_rows(sweep, cache):
    sweep({"size": [1]})
    [entry] = cache.list()
    for wrong in (None, "simulate", [entry]):
        with pytest.raises(TypeError, match="one entry of list"):
            cache.rows(wrong)
    cache.clear(entry)
    with pytest.raises(LookupError, match=f"no version {entry.version} of simulate"):
        cache.rows(entry)


@pytest.mark.parametrize("is_gone", [False, True])
def test_no_own_module_is_imported(sweep, cache, tmp_path, monkeypatch, is_gone):
    (module := tmp_path / "rows_lab.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    try:
        rows = sweep({"size": [2]}, "from rows_lab import simulate")
    finally:
        del sys.modules["rows_lab"]
    if is_gone:
        module.unlink()
    assert (rows_in(cache), "rows_lab" in sys.modules) == (rows, False)


def test_other_grids_and_groups_store_each_item_once(sweep, cache):
    for sizes in ([1, 2, 3], [1, 2, 3], [3, 2], [4, 3, 2, 1], [4, 3, 2, 1], [2]):
        sweep({"size": sizes})
    assert stored_item_count(cache) == 4
    cache.clear()
    rows = sweep({"size": [3, 2]})
    assert rows_in(cache) == rows


def test_cells_that_never_run_store_nothing(sweep, cache):
    sweep({"size": range(5, 50)}, compute=False)
    with pytest.raises(ZeroDivisionError):
        sweep({"size": [0]})
    assert not [*cache.directory.glob("*/simulate-*")]
    sweep({"size": [1]})
    sweep({"size": range(1, 50)}, compute=False)
    sweep({"size": [100]})
    assert stored_item_count(cache) == 2


def test_items_take_no_room_from_results(sweep, cache):
    source, grid = (
        "def simulate(text): return len(text)",
        {"text": [f"{k:1000}" for k in range(50)]},
    )
    sweep({"size": [1]})
    for _ in range(2):  # with the result, and with its hit
        sweep(grid, source, cache=Cache(cache.directory, bytes_max=30_000))
        assert [each.result_count for each in cache.list()] == [50, 1]


def test_a_long_value_of_an_axis_is_not_stored_and_its_cells_stay_distinct(sweep, cache):
    texts = ["a" * 1000, "b" * 1001, "c" * 1001, {"parts": ["d" * 600] * 2}]
    sweep({"size": [1], "extra": texts})
    assert [row["extra"] for row in rows_in(cache)] == [texts[0], None, None, None]
    assert not any(b"b" * 99 in data for data in files_in(cache).values())


def test_a_keyword_of_a_partial_is_not_stored(sweep, cache):
    sweep({"size": [1]}, wrap=lambda f: functools.partial(f, token="open sesame"))
    assert not any(b"sesame" in data for data in files_in(cache).values())


def test_a_map_on_threads_stores_no_items(cache):
    parallelz.map(len, ["open sesame"], cache=cache, context="threads", progress=False)
    assert not any(b"sesame" in data for data in files_in(cache).values())
    rows, warning = rows_and_warning(cache)
    assert (rows, "on threads" in warning) == ([{"result": 11}], True)


@pytest.mark.process
@pytest.mark.parametrize("options", [{}, {"seed": 1}, {"copy": False}], ids=str)
def test_a_map_stores_simple_items(cache, options):
    day = datetime.date(2027, 1, 8)
    kept = [1, 1, 0.5, None, "x" * 200, day, (1, "a")]
    others = [np.int8(3), Path("no/file"), (2, [3]), "x" * 201, [1], np.ones(2), os.getpid]
    parallelz.map(callable, kept + others, cache=cache, progress=False, n=1, **options)
    shown = [3, "no/file", (2, None), None, None, None, None]
    assert [row["item"] for row in rows_in(cache)] == kept + shown


TOKEN, SAMPLE = "ghp_sesame0123456789abcd", "SRR12345678_tumour_lane2"


@pytest.mark.forks
@pytest.mark.linux(reason="forks")
@pytest.mark.parametrize("is_lazy", [False, True])
@pytest.mark.parametrize(
    ("items", "shown"),
    [
        ([(SAMPLE, TOKEN), ("b", TOKEN + "2")], [(SAMPLE, None), ("b", None)]),
        ([("sesame+/", "a"), ("sesame+/", "b")], [(None, "a"), (None, "b")]),
        ([("https://a.org/1?sig=sesame", 1), ("why?", 1)], [(None, 1), ("why?", 1)]),
        (
            [("iris", k, "sesame") for k in range(3)] + [("digits", 0, "sesame")],
            [("iris", k, None) for k in range(3)] + [("digits", 0, None)],
        ),
    ],
    ids=["token", "same text", "query", "varies late"],
)
def test_a_map_stores_no_token(cache, items, shown, is_lazy):
    options = {"cache": cache, "progress": False, "n": 1}
    columns = [*map(iter, zip(*items, strict=True))]
    list((parallelz.imap if is_lazy else parallelz.map)(lambda *_: 0, *columns, **options))
    assert not any(b"sesame" in data for data in files_in(cache).values())
    assert [row["item"] for row in rows_in(cache)] == shown


@pytest.mark.forks
@pytest.mark.linux(reason="forks")
def test_a_lazy_map_stores_a_text_that_varies_after_many_items(cache):
    items = [("control", k) for k in range(1100)] + [("drug", 0)]
    list(parallelz.imap(lambda _: 0, iter(items), cache=cache, progress=False, n=1))
    assert [row["item"] for row in rows_in(cache)] == items


@pytest.mark.forks
@pytest.mark.linux(reason="forks")
def test_texts_that_tell_rows_apart_are_stored(cache, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path(SAMPLE).touch()
    items = [*itertools.product(["iris", "digits"], range(1100))]  # more than one group
    for added in items, [("alone", SAMPLE)]:
        parallelz.map(len, added, cache=cache, progress=False, n=1)
    assert [row["item"] for row in rows_in(cache)] == [*items, ("alone", SAMPLE)]


@pytest.mark.process
def test_lazy_maps_and_views_add_only_their_new_items(cache):
    options = {"cache": cache, "progress": False, "n": 1}
    parallelz.map(pow, [2, 3], [2, 2], **options)
    assert [*parallelz.imap(pow, iter([3, 4]), iter([2, 2]), **options)] == [9, 16]
    with parallelz.Cluster(n=1) as rc:
        rc.load_balanced_view().map_sync(pow, [5, 4], [2, 2], cache=cache)
    assert rows_in(cache) == [{"item": (k, 2), "result": k * k} for k in range(2, 6)]
    assert stored_item_count(cache) == 4


@pytest.mark.process
@pytest.mark.parametrize(
    "options", [{"n": 2}, {"n": 1, "retries": 1}], ids=["forks", "cluster"]
)
def test_a_sweep_of_several_groups_on_processes(sweep, cache, options):
    sweep({"size": range(1, 1100)}, context=None, **options)
    rows = sweep({"size": range(1, 2200)}, context=None, **options)
    assert rows_in(cache) == rows
    assert stored_item_count(cache) == len(rows)
