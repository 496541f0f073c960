"""``cache=`` on threads, with clients from the standard library. `services/` has the others."""

import errno
import gc
import itertools
import os
import platform
import sys
import threading
import tracemalloc
import warnings
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import numpy as np
import pytest
from helpers_web_service import KEY, OTHER_KEY, defined

import parallelz
from parallelz import CorrectnessWarning, PerformanceWarning
from parallelz.cache.on_threads.caught_errors import TOOL_IDS
from parallelz.cache.on_threads.side_effects import SideEffects
from parallelz.cache.shelf import Shelf
from parallelz.errors import CannotCache

TIMEOUT_S = 60

GET = """
import contextlib, functools, json, os, threading, urllib.error, urllib.request
def get(path, **headers):
    try:
        response = urllib.request.urlopen(urllib.request.Request(URL + path, None, headers))
    except urllib.error.HTTPError as error:
        error.close()
        raise
    with response:
        return json.load(response)["text"]
"""


@pytest.fixture
def script(service):
    return lambda source, **values: defined(GET + source, URL=service.url + "/", **values)


@pytest.fixture
def cached_imap(cached_map):
    return partial(parallelz.imap, **cached_map.keywords)


def stored_bytes():
    return b"".join(each.read_bytes() for each in Path("cache").rglob("*") if each.is_file())


def test_map_imap_and_any_n_share_their_results(
    service, script, cached_map, cached_imap, capsys
):
    get = script("")["get"]
    first = cached_map(get, "abc")
    assert cached_map(get, "abcd", n=1)[:3] == first
    assert "Found 3 of 4 results of get in the cache\n" in capsys.readouterr().err
    assert [*cached_imap(get, iter("eab"))][1:] == first[:2]
    assert sorted(cached_imap(get, "cab", ordered=False)) == first
    assert service.paid == 5


def test_equal_items_are_asked_once_each(service, script, cached_map):
    get = script("")["get"]
    cached_map(get, "aa")
    cached_map(get, "aaa")
    assert service.paid == 3


def test_a_seed_of_the_serial_mode_has_its_own_results(cached_map):
    draw = defined("import parallelz\ndef draw(_): return parallelz.rng().random()")["draw"]
    numbers = cached_map(draw, range(3), seed=1)
    assert cached_map(draw, range(3), seed=1, n=1) == numbers
    assert cached_map(draw, range(3), seed=2) != numbers
    assert len(parallelz.Cache("cache").list()) == 3


@pytest.mark.parametrize("is_lazy", [False, True])
def test_the_reason_comes_before_the_first_request(
    service, script, cached_map, cached_imap, capsys, is_lazy
):
    names = script("def ask(x): return get(MODEL + x)", MODEL="small")
    run = (lambda *args: [*cached_imap(*args)]) if is_lazy else cached_map
    run(names["ask"], "ab")
    names["MODEL"], said = "large", []
    service.after_answer = lambda: said.append(capsys.readouterr().err)
    assert run(names["ask"], "ab") == ["/largea None ", "/largeb None "]
    assert "the global variable 'MODEL' has changed" in said[0]


def test_imap_mentions_its_hits_at_the_first(script, cached_map, cached_imap, capsys):
    get = script("")["get"]
    cached_map(get, "abc")
    results = cached_imap(get, iter("abcd"), n=1)
    next(results)
    assert "Found results of get in the cache, 3 in all" in capsys.readouterr().err
    assert len([*results]) == 3
    assert "Found 3 of 4" in capsys.readouterr().err


def test_imap_keeps_nothing_but_a_key_for_each_item(cached_imap):
    padded = defined("def padded(x): return str(x).zfill(10_000)")["padded"]
    results = cached_imap(padded, itertools.count(), n=1)
    next(results)
    tracemalloc.start()
    try:
        for _ in range(500):
            next(results)
        gc.collect()  # which free-threaded Python does seldom
        assert tracemalloc.get_traced_memory()[0] < 500 * 2000
    finally:
        tracemalloc.stop()
        results.close()


def test_imap_hashes_an_array_again_after_the_loop_has_edited_it(cached_imap):
    def sums_with(step):
        array, sums = np.zeros(100_000), []
        items = [array]
        for each in cached_imap(np.sum, iter(items), n=1):
            sums.append(each)
            if len(sums) == 1:
                array[0] = step
                items.append(array)
        return sums

    assert [sums_with(1), sums_with(2)] == [[0, 1], [0, 2]]


@pytest.mark.skipif(sys.version_info[:2] != (3, 14), reason="needs Python 3.14")  # its bytecode
def test_a_function_keeps_its_key_of_release_0_9(cached_map, monkeypatch):
    monkeypatch.setattr(platform, "python_version", lambda: "3.14.8")
    monkeypatch.setattr("parallelz.serialize.modules.program_settings._SETTINGS", {})
    source = "def ask(x, api_key='a'):\n    'Ask.'\n    return MODEL + x"
    cached_map(defined(source, MODEL="m")["ask"], "a")
    names = [each.name for each in Path("cache").glob("*/ask-*")]
    assert names == ["ask-00000002d0a325c3cdd21d3e0abadf7f"]


def test_code_without_a_module_is_cached(cached_map, capsys):
    names = {}
    exec("def double(x): return 2 * x", names)
    assert cached_map(names["double"], [1]) == cached_map(names["double"], [1]) == [2]
    assert "Found 1 of 1" in capsys.readouterr().err


def test_imap_refuses_an_item_after_the_results_before_it(cached_imap):
    results = cached_imap(bool, [1, 0, (each for each in "ab")])
    assert [next(results), next(results)] == [True, False]
    with pytest.raises(CannotCache, match="an argument"):
        next(results)


def test_hits_do_not_count_for_the_rate(script, cached_map, capsys):
    get = script("")["get"]
    cached_map(get, "abc")
    cached_map(get, "abc", progress=True)
    last = capsys.readouterr().err.splitlines()[-1]
    assert "3/3" in last
    assert "task/s" not in last


def test_arrays_stay_writable_and_objects_keep_their_class(cached_map):
    source = "class Fit:\n    pass\ndef fit(x): return Fit(), np.zeros(x)"
    for _ in range(2):
        names = defined(source, np=np)
        [(fit, array)] = cached_map(names["fit"], [100_000])
        array[0] = 1
        assert type(fit) is names["Fit"]
    assert parallelz.Cache("cache").list()[0].result_count == 1


def test_check_notices_a_result_that_is_old(cached_map, monkeypatch):
    monkeypatch.setattr(np, "answer", 1, raising=False)
    look = defined("def look(_): return np.answer", np=np)["look"]
    cached_map(look, [0])
    np.answer = 2
    with pytest.warns(CorrectnessWarning, match="1 in the cache"):
        cached_map(look, [0], check=True)


# -- what counts ---------------------------------------------------------------------------

SECRETS = {
    "variable": ("API_KEY = key\ndef ask(x): return get(x, Authorization=API_KEY)"),
    "entry": "H = {'Authorization': f'Bearer {key}'}\ndef ask(x): return get(x, **H)",
    "attribute": (
        "class Api:\n"
        "    def __init__(self, key): self.access_token = key\n"
        "    def ask(self, x): return get(x, Authorization=self.access_token)\n"
        "ask = Api(key).ask"
    ),
    "closure": "ask = (lambda api_key: lambda x: get(x, Authorization=api_key))(key)",
    "environment": "def ask(x): return get(x, Authorization=os.environ['OUR_API_KEY'])",
}


@pytest.mark.parametrize("place", SECRETS)
def test_a_new_key_costs_nothing(service, script, cached_map, monkeypatch, place):
    for key in KEY, OTHER_KEY:
        monkeypatch.setenv("OUR_API_KEY", key)
        cached_map(script(SECRETS[place], key=key)["ask"], "ab")
    assert service.paid == 2


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("max_tokens", "12"),
        ("sort_key", "ab"),
        ("password", "ab"),
        ("prior_authorization", ["required", "not required"]),
        ("PRIOR_AUTHORIZATION", ["Is this a request?", "Is this a refusal?"]),
    ],
)
def test_other_strings_count(cached_map, name, values):
    for value in values:
        look = defined(f"def look(_): return {name}", **{name: value})["look"]
        assert cached_map(look, [0]) == [value]


def test_a_key_in_an_item_counts(cached_map):
    for key in KEY, OTHER_KEY:
        assert cached_map(lambda it: it["api_key"][-7:], [{"api_key": key}]) == [key[-7:]]


@pytest.mark.parametrize(
    ("source", "item"),
    [
        ("def echo(x): return {'sent': API_KEY}", "x"),
        ("def echo(x): return x", {"api_key": KEY}),
    ],
)
def test_a_result_with_a_key_is_not_stored(cached_map, capsys, source, item):
    echo = defined(source, API_KEY=KEY)["echo"]
    for _ in range(2):
        with pytest.warns(PerformanceWarning, match="contain an API key"):
            assert cached_map(echo, [item]) == [echo(item)]
    assert "its result could not be stored (they contain" in capsys.readouterr().err
    assert KEY.encode() not in stored_bytes()


def test_locks_count_by_their_type(service, script, cached_map):
    source = (
        "lock, slots, own = threading.Lock(), threading.Semaphore(size), threading.local()\n"
    )
    source += "def ask(x):\n    with lock, slots:\n        own.last = x\n    return get(x)"
    for size in 1, 2:
        cached_map(script(source, size=size)["ask"], "ab")
    assert service.paid == 2


def test_context_variables_count_by_their_value(cached_map):
    source = "import contextvars\nunit = contextvars.ContextVar('unit')\n"
    names = defined(source + "def show(x): return f'{x} {unit.get()}'")
    for unit in "m", "km":
        token = names["unit"].set(unit)
        assert cached_map(names["show"], [1]) == [f"1 {unit}"]
        names["unit"].reset(token)


@pytest.mark.parametrize("edit", [("Add one.", "Add two."), ("int", "float")])
def test_the_description_of_a_tool_counts(service, script, cached_map, edit):
    source = "def tool(x: int):\n    'Add one.'\ndef ask(x): return get(x, Tool=tool.__name__)"
    cached_map(script(source)["ask"], "a")
    cached_map(script(source.replace(*edit))["ask"], "a")
    assert service.paid == 2


@pytest.mark.parametrize("place", ["OUT = {}", "class Sink:\n    out = {}\nOUT = Sink"])
@pytest.mark.parametrize("made", ["open('out.txt', 'w')", "sqlite3.connect(':memory:')"])
def test_an_object_without_a_pickle_is_refused_in_a_module(
    cached_map, monkeypatch, place, made
):
    monkeypatch.syspath_prepend(os.getcwd())
    source = f"import sqlite3\nopened = {made}\n{place.format('opened')}\n"
    Path("writing.py").write_text(source + "def write(x): raise AssertionError(OUT)")
    import writing

    try:
        with pytest.raises(CannotCache, match="loop over"):
            cached_map(writing.write, [1])
    finally:
        sys.modules.pop("writing").opened.close()


# -- files ---------------------------------------------------------------------------------


def test_an_edited_document_repeats_one_item(service, script, cached_map, capsys):
    source = "def ask(k):\n    with open(f'{k}.txt') as file:\n        return get(file.read())"
    ask = script(source)["ask"]
    for number in range(20):
        Path(f"{number}.txt").write_text(f"old{number}")
    cached_map(ask, range(20))
    Path("7.txt").write_text("new")
    assert cached_map(ask, range(20))[7] == "/new None "
    assert service.paid == 21
    assert "of ask in the cache; for another, 7.txt has changed" in capsys.readouterr().err


def test_a_key_may_name_a_folder_that_compiled_code_reads(cached_map, capsys):
    # The cache would not see RDKit open a file in the folder that the settings name.
    source = """
import json, pathlib
def folder_for(_):
    return json.loads(pathlib.Path("settings.json").read_text())["data"]
"""
    folder_for = defined(source)["folder_for"]
    Path("settings.json").write_text('{"data": "data"}')
    Path("data").mkdir()
    for name in ("monday", "tuesday"):
        Path("data", name).touch()
        assert cached_map(folder_for, "a") == ["data"]
    assert "a file in data has changed" in capsys.readouterr().err


def test_a_test_for_a_missing_file_counts(cached_map):
    has = defined("import os\ndef has(x): return os.path.exists(f'report{x}')")["has"]
    exists = os.path.exists
    assert cached_map(has, [1]) == [False]
    Path("report1").touch()
    assert cached_map(has, [1]) == [True]
    assert os.path.exists is exists


def test_a_patch_of_exists_stays_in_force(cached_map, monkeypatch):
    has = defined("import os\ndef has(x): return os.path.exists(f'report{x}')")["has"]
    assert cached_map(has, [1]) == [False]
    exists = os.path.exists
    monkeypatch.setattr(os.path, "exists", lambda path: path == "report2" or exists(path))
    assert cached_map(has, [2]) == [True]


def test_the_next_run_says_first_why_a_result_was_not_stored(cached_map, capsys):
    source = """
import pathlib, sys
def count(x):
    print("running", file=sys.stderr)
    tally = pathlib.Path("tally.txt")
    return tally.write_text(tally.read_text() + x)
"""
    Path("tally.txt").write_text("so far: ")
    for _ in range(2):
        capsys.readouterr()
        with pytest.warns(PerformanceWarning, match="tally.txt"):
            cached_map(defined(source)["count"], "a")
    assert "could not be stored (tally.txt" in capsys.readouterr().err.partition("running")[0]


@pytest.mark.parametrize("memoized", [False, True])
def test_the_advice_for_a_closure_with_too_many_files_works(cached_map, monkeypatch, memoized):
    monkeypatch.setattr("parallelz.cache.watching.observing.REMEMBERED_MAX", 2)
    source = """
import functools, pathlib
def main(memoized):
    tables = {}
    def load(x):
        return tables.setdefault(x, pathlib.Path(f"{x}.txt").read_text())
    remembered = functools.cache(lambda x: pathlib.Path(f"{x}.txt").read_text())
    return (lambda x: remembered(x)) if memoized else (lambda x: load(x))
"""
    for each in "abcd":
        Path(f"{each}.txt").write_text(each)
    with warnings.catch_warnings(record=True, action="always") as said:
        assert cached_map(defined(source)["main"](memoized), "abcd", n=1) == [*"abcd"]
    assert any("functools.cache" in str(each.message) for each in said) != memoized
    assert not (memoized and said)


STATIONS = """
import functools, pathlib
class Station:
    def __init__(self, k): self.name = f"{k}.txt"
    @functools.cached_property
    def series(self): return pathlib.Path(self.name).read_text().split()
stations = [Station(k) for k in range(8)]
def clean(k): return stations[k].series.pop()
def first(k): return stations[k // 2].series[0]
"""


def stations_with_files():
    for k in range(8):
        Path(f"{k}.txt").write_text(f"{k} gap")
    return defined(STATIONS)


@pytest.mark.filterwarnings("ignore:tasks of .* change")
def test_properties_of_many_files_keep_the_edits_of_tasks(cached_map, monkeypatch):
    monkeypatch.setattr("parallelz.cache.watching.observing.REMEMBERED_MAX", 2)
    names = stations_with_files()
    cached_map(names["clean"], range(8), n=1)
    assert [each.series for each in names["stations"]] == [[str(k)] for k in range(8)]


@pytest.mark.filterwarnings("ignore:tasks of .* change")
def test_a_property_outlasts_its_file(cached_map):
    names = stations_with_files()
    names["os"] = os
    exec("def take(k): return first(k), k % 2 and os.remove(f'{k // 2}.txt')", names)
    with pytest.warns(PerformanceWarning, match="0.txt"):
        cached_map(names["take"], range(16), n=1)
    assert [each.series[0] for each in names["stations"]] == [*"01234567"]


@pytest.mark.filterwarnings("ignore:tasks of .* change")
def test_the_latest_of_many_properties_are_followed(cached_map, monkeypatch):
    monkeypatch.setattr("parallelz.cache.watching.observing.REMEMBERED_MAX", 2)
    cached_map(stations_with_files()["first"], range(16), n=1)
    Path("6.txt").write_text("9 gap")
    assert cached_map(defined(STATIONS)["first"], range(16), n=1) == [*"0011223344559977"]


def test_a_function_of_a_library_has_its_files(cached_map):
    for number in 1, 22:
        Path("table.txt").write_text(str(number))
        assert cached_map(np.loadtxt, ["table.txt"]) == [number]


def test_a_deleted_output_repeats_one_item(service, script, cached_map):
    source = "def save(k):\n    with open(f'{k}.out', 'w') as file:\n        file.write(get(k))"
    save = script(source)["save"]
    cached_map(save, "abc")
    os.remove("b.out")
    cached_map(save, "abc")
    assert (Path("b.out").read_text(), service.paid) == ("/b None ", 4)


READ = "\ndef read(name):\n    with open(name + '.txt') as file:\n        return file.read()\n"
LOADERS = {
    "global": "load = functools.cache(read)\nf = lambda x: load('prompt') + x",
    "closure": "f = (lambda load: lambda x: load('prompt') + x)(functools.cache(read))",
    "argument": "f = functools.partial(lambda g, x: g('prompt') + x, functools.cache(read))",
    "method": (
        "class Asker:\n"
        "    @staticmethod\n"
        "    @functools.cache\n"
        "    def load(): return read('prompt')\n"
        "    def ask(self, x): return self.load() + x\n"
        "f = Asker().ask"
    ),
    "attribute": (
        "class Asker:\n"
        "    @functools.cached_property\n"
        "    def prompt(self): return read('prompt')\n"
        "    def ask(self, x): return self.prompt + x\n"
        "f = Asker().ask"
    ),
    "dictionary": (
        "def main():\n"
        "    memo = {}\n"
        "    def f(x):\n"
        "        if not memo: memo['prompt'] = read('prompt')\n"
        "        return memo['prompt'] + x\n"
        "    return f\n"
        "f = main()"
    ),
}


@pytest.mark.filterwarnings("ignore:tasks of .* change")
@pytest.mark.parametrize(
    "context", ["threads", pytest.param(None, marks=[pytest.mark.process, pytest.mark.slow])]
)
@pytest.mark.parametrize("loader", LOADERS)
def test_a_file_behind_a_memo_counts_for_all_items(cached_map, loader, context):
    for prompt in "Who is ", "Where is ":
        Path("prompt.txt").write_text(prompt)
        f = defined("import functools" + READ + LOADERS[loader])["f"]
        assert cached_map(f, "abc", context=context, n=1) == [prompt + x for x in "abc"]


@pytest.mark.process
@pytest.mark.filterwarnings("ignore:tasks of .* change")
def test_on_processes_a_memo_in_a_closure_ties_no_item_to_the_files_of_others(
    cached_map, capsys
):
    source = """
def main():
    stems = {}
    def f(path):
        word = path.read_text()
        return stems.setdefault(word, word[:3])
    return f
"""
    paths = [Path(f"{k}.txt") for k in range(3)]
    for path in paths:
        path.write_text(f"word {path}")
    for first in "old", "newer":
        paths[0].write_text(first)
        stems = cached_map(defined(source)["main"](), paths, context=None, n=1)
        assert stems == [first[:3], "wor", "wor"]
    assert "Found 2 of 3" in capsys.readouterr().err


def test_a_task_that_overtakes_the_one_that_filled_a_memo_has_its_file(cached_map):
    source = """
class Gates:
    def __init__(self): self.filled, self.overtaken = threading.Event(), threading.Event()
    def __cache_key__(self): return None
gates, load = Gates(), functools.cache(read)
def f(x):
    if x == "slow":
        prompt = load("prompt")
        gates.filled.set()
        gates.overtaken.wait(60)
        return prompt
    gates.filled.wait(60)
    return load("prompt")
"""
    for prompt in "old", "new text":
        Path("prompt.txt").write_text(prompt)
        names = defined("import functools, threading" + READ + source)
        results = parallelz.imap(
            names["f"], ["slow", "quick"], ordered=False, **cached_map.keywords
        )
        assert next(results) == prompt
        assert names["gates"].filled.is_set(), "the quick item was found in the cache"
        names["gates"].overtaken.set()
        assert [*results] == [prompt]


def test_what_the_loop_reads_is_no_input_of_tasks(service, script, cached_imap):
    get = script("")["get"]
    for text in "old", "new text":
        Path("notes.txt").write_text(text)
        for _ in cached_imap(get, "abcdefgh"):
            Path("notes.txt").read_text()
    assert service.paid == 8
    assert os.stat.__class__ is len.__class__, "the original is back"


HOLDING_AN_OUTPUT = {
    "args": """
import argparse
args = argparse.Namespace(model="small", output="out.txt")
def ask(x): return get(args.model + x)
""",
    "dataclass": """
import dataclasses
@dataclasses.dataclass
class Settings:
    model: str = "small"
    output: str = "out.txt"
settings = Settings()
def ask(x): return get(settings.model + x)
""",
    "class": """
import pathlib
class Annotator:
    def __init__(self, output="out.txt"):
        self.output = pathlib.Path(output)
    def ask(self, x): return get(x)
    def save(self): self.output.write_text("out.txt")
ask = Annotator().ask
""",
}


@pytest.mark.parametrize("kind", HOLDING_AN_OUTPUT)
def test_an_output_of_the_program_is_no_input_of_tasks(service, script, cached_imap, kind):
    for _ in range(2):
        for answer in cached_imap(script(HOLDING_AN_OUTPUT[kind])["ask"], "abc", n=1):
            with open("out.txt", "a") as file:
                file.write(answer)
    assert service.paid == 3


@pytest.mark.parametrize(
    "task",
    [
        "reader.by_attribute",
        "reader.by_method",
        "reader.by_constant",
        "reader.by_property",
        "reader.by_alias",
        "reader",
        "lambda _: unseen(vars(args)['table'])",
        "lambda _: Reader(args).text",
    ],
)
def test_a_path_that_tasks_can_reach_counts(cached_map, task):
    source = """
import argparse, os
args = argparse.Namespace(table="table.txt")
def unseen(name): return os.access(name, os.F_OK)  # as C code reads a file
class Reader:
    def __init__(self, args=None): self.text = args and unseen(args.table)
    def __call__(self, _, name="other.txt"): return unseen(name)
    def by_attribute(self, _): return unseen(self.name)
    def by_method(self, _): return self.by_attribute(0)
    def by_constant(self, _): return unseen("third.txt")
    def by_property(self, _): return self.lazy
    def by_alias(self, _): return self.alias(0)
    lazy, alias = property(lambda self: unseen(self.title)), by_constant
reader = Reader()
reader.name, reader.title = "fourth.txt", "fifth.txt"
"""
    f = defined(f"{source}f = {task}")["f"]
    assert cached_map(f, [0]) == [False]
    for name in "table", "other", "third", "fourth", "fifth":
        Path(f"{name}.txt").write_text("new")
    assert cached_map(f, [0]) == [True]


@pytest.mark.parametrize(
    "source",
    [
        "def ask(x, api_key={key!r}): return get(x, Key=api_key)",
        "import dataclasses\n@dataclasses.dataclass\nclass Settings: api_key: str = {key!r}"
        "\nsettings = Settings()\ndef ask(x): return get(x, Key=settings.api_key)",
    ],
    ids=["function", "dataclass"],
)
def test_a_new_key_as_a_default_costs_nothing(service, script, cached_map, source):
    for key in KEY, OTHER_KEY:
        cached_map(script(source.format(key=key))["ask"], "a")
    assert service.paid == 1


# -- side effects --------------------------------------------------------------------------


def test_a_change_of_a_variable_is_named_in_each_run(cached_map):
    for expected in [1, 2], []:
        names = defined("rows = []\ndef note(x):\n    rows.append(x)\n    return x")
        with pytest.warns(CorrectnessWarning, match="change the global variable 'rows'"):
            assert cached_map(names["note"], [1, 2], n=1) == [1, 2]
        assert names["rows"] == expected


@pytest.mark.parametrize("condition", ["True", "x == 29"])
def test_tasks_that_only_change_a_variable_run_again(cached_map, condition):
    for _ in range(2):
        names = defined(f"rows = []\ndef note(x):\n    if {condition}: rows.append(x)")
        with warnings.catch_warnings(record=True, action="always") as said:
            cached_map(names["note"], range(30))
        assert 29 in names["rows"]
        assert CorrectnessWarning in [each.category for each in said]


@pytest.mark.parametrize("are_shared", [False, True])
def test_a_change_of_the_items_is_named(cached_map, are_shared):
    note = defined("def note(x, rows):\n    rows.append(x)\n    return x")["note"]
    lists = [[]] * 200 if are_shared else [[], []]
    with pytest.warns(CorrectnessWarning, match="change their items"):
        cached_map(note, range(len(lists)), lists)


# -- errors that tasks catch ---------------------------------------------------------------

CATCHING = {
    "except": "def ask(x):\n    try: return get(x)\n    except Exception: return",
    "suppress": "def ask(x):\n    with contextlib.suppress(OSError):\n        return get(x)",
    "wrapped": """
def fetch(x):
    try:
        return get(x)
    except OSError as error:
        raise RuntimeError from error
def ask(x):
    try:
        return fetch(x)
    except RuntimeError:
        return None
""",
    "given up": """
def fetch(x):
    for _ in range(2):
        with contextlib.suppress(OSError):
            return get(x)
    raise LookupError
def ask(x):
    with contextlib.suppress(LookupError):
        return fetch(x)
""",
    "coroutine": """
async def ask(x):
    try:
        return get(x)
    except OSError:
        return None
""",
    "decorator": """
def forgiving(f):
    @functools.wraps(f)
    def wrapper(x):
        try:
            return f(x)
        except OSError:
            return None
    return wrapper
library = {"__name__": "urllib.retries", "functools": functools}
ask = type(forgiving)(forgiving.__code__, library)(lambda x: get(x))
""",
    "gathered": """
import asyncio
async def fetch(x):
    return get(x)
async def ask(x):
    [answer] = await asyncio.gather(fetch(x), return_exceptions=True)
    return answer if isinstance(answer, str) else None
""",
}


@pytest.mark.parametrize("n", [1, 4])
@pytest.mark.parametrize("kind", CATCHING)
def test_placeholders_are_not_stored(service, script, cached_map, capsys, kind, n):
    ask, service.credit = script(CATCHING[kind])["ask"], 3
    with pytest.warns(PerformanceWarning, match="has caught .* may be placeholders"):
        assert cached_map(ask, "abcde", n=n).count(None) == 2
    service.credit = 5
    assert cached_map(ask, "abcde", n=n) == [f"/{x} None " for x in "abcde"]
    assert "in the cache; for another, it had caught" in capsys.readouterr().err


def test_a_success_after_a_retry_is_stored(service, script, cached_map):
    source = "def ask(x):\n    while True:\n        with contextlib.suppress(OSError):\n"
    ask = script(source + "            return get(x)")["ask"]
    service.credit, attempts = 0, itertools.count()
    service.after_answer = lambda: setattr(service, "credit", next(attempts) // 2)
    assert cached_map(ask, "a") == cached_map(ask, "a") == ["/a None "]
    assert service.paid == 1


def test_a_caught_error_of_the_data_is_stored(service, script, cached_map):
    source = (
        "def ask(x):\n    with contextlib.suppress(ValueError):\n        return int(get(x))"
    )
    ask = script(source)["ask"]
    assert cached_map(ask, "a") == cached_map(ask, "a") == [None]
    assert service.paid == 1


WATCHED = """
import sys
def events():
    monitoring, code = sys.monitoring, sys._getframe(1).f_code
    tools = [k for k in range(6) if monitoring.get_tool(k) == "parallelz"]
    return [(monitoring.get_events(k), monitoring.get_local_events(k, code)) for k in tools]
def compute(x):
    try:
        open(".")
    except OSError:
        return events()
def retry(x):
    while True:
        with contextlib.suppress(OSError):
            get(x)
            return events()
"""


def tools():
    return [*map(sys.monitoring.get_tool, range(6))]


def test_a_task_without_network_is_not_watched(script, cached_map):
    assert cached_map(script(WATCHED)["compute"], "a") == [[]]


def test_only_errors_are_watched_after_a_retry_and_nothing_after_the_map(
    service, script, cached_map
):
    before, service.credit = tools(), 0
    service.after_answer = lambda: setattr(service, "credit", 1)
    assert cached_map(script(WATCHED)["retry"], "a") == [[(sys.monitoring.events.RAISE, 0)]]
    assert tools() == before


def test_a_map_that_ends_leaves_the_watch_of_another(service, script, cached_map):
    source = """
def ask(x):
    import parallelz
    get(x)
    parallelz.map(get, "z", context="threads", cache="inner", progress=False)
    with contextlib.suppress(OSError):
        return get(x)
"""
    service.credit = 2
    with pytest.warns(PerformanceWarning, match="has caught HTTPError"):
        assert cached_map(script(source)["ask"], "a") == [None]


def test_a_placeholder_is_seen_under_a_debugger(service, script, cached_map):
    def debugger(*_):
        return None

    ask, service.credit, before = script(CATCHING["except"])["ask"], 0, sys.gettrace()
    sys.settrace(debugger)
    try:
        with pytest.warns(PerformanceWarning, match="has caught HTTPError"):
            assert cached_map(ask, "a", n=1) == [None]
        assert sys.gettrace() is debugger
    finally:
        sys.settrace(before)


@contextmanager
def other_tools(*ids):
    with ExitStack() as stack:
        for each in ids:
            sys.monitoring.use_tool_id(each, "another tool")
            stack.callback(sys.monitoring.free_tool_id, each)
        yield


@pytest.mark.parametrize("taken", TOOL_IDS)
def test_one_free_id_of_monitoring_is_enough(service, script, cached_map, taken):
    ask, service.credit = script(CATCHING["except"])["ask"], 0
    with other_tools(taken), pytest.warns(PerformanceWarning, match="has caught HTTPError"):
        assert cached_map(ask, "a") == [None]


def test_without_a_free_id_only_tasks_without_network_are_stored(service, script, cached_map):
    ask = script("def ask(x): return get(x) if x == 'a' else os.urandom(8)")["ask"]
    with other_tools(*TOOL_IDS), pytest.warns(PerformanceWarning, match="sys.monitoring"):
        first = cached_map(ask, "ab")
    assert (first[0], service.paid) == ("/a None ", 1)
    assert cached_map(ask, "ab") == cached_map(ask, "ab") == first
    assert service.paid == 2


# -- trouble with the store ----------------------------------------------------------------


def test_an_error_keeps_the_answers_before_it(service, script, cached_map):
    get, service.credit = script("")["get"], 10
    with pytest.raises(OSError, match="503"):
        cached_map(get, map(str, range(30)))
    service.credit = 30
    assert cached_map(get, map(str, range(30))) == [f"/{x} None " for x in range(30)]


def test_a_full_disk_fails_no_item(service, script, cached_map, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    get = script("")["get"]
    cached_map(get, "ab")
    with monkeypatch.context() as patch:
        patch.setattr(Shelf, "make_room", refuse)
        with pytest.warns(PerformanceWarning, match="No space left") as said:
            answers = cached_map(get, "abcd")
    assert (len(said), cached_map(get, "abcd"), service.paid) == (1, answers, 6)


def test_a_cache_that_cannot_be_made_fails_no_item(cached_map):
    Path("file").touch()
    with pytest.warns(PerformanceWarning, match="not being cached"):
        assert cached_map(abs, [-1], cache="file/cache") == [1]


def test_half_a_record_costs_one_item(service, script, cached_map):
    get = script("")["get"]
    answers = cached_map(get, "abc", n=1)
    [log] = Path("cache").rglob("*.log")
    data = log.read_bytes()
    log.with_name("cut.log").write_bytes(data[: data.rindex(b"/c None")])
    log.unlink()
    assert (cached_map(get, "abc"), service.paid) == (answers, 4)


def test_a_stream_is_returned_unread_and_not_stored(cached_map):
    words = defined("def words(text):\n    yield from text.split()")["words"]
    with pytest.warns(PerformanceWarning, match="cannot pickle 'generator'"):
        assert [*cached_map(words, ["a b"])[0]] == ["a", "b"]


def test_a_result_that_cannot_be_loaded_is_computed_again(cached_map, capsys):
    source = (
        "class Odd:\n    def __reduce__(self): return int, ('x',)\ndef odd(_): return Odd()"
    )
    names = defined(source)
    for _ in range(2):
        assert type(cached_map(names["odd"], [0])[0]) is names["Odd"]
    assert "its result cannot be loaded (ValueError" in capsys.readouterr().err


def test_two_maps_at_once_lose_nothing(service, script, cached_map):
    get, halves = script("")["get"], ["abcdef", "ghijkl"]
    threads = [threading.Thread(target=cached_map, args=[get, each]) for each in halves]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(TIMEOUT_S)
    cached_map(get, "".join(halves))
    assert service.paid == 12


def test_a_task_that_imports_a_module_of_the_user_changes_nothing(cached_map, monkeypatch):
    Path("late_helper.py").write_text('def double(x):\n    """Twice."""\n    return 2 * x\n')
    monkeypatch.syspath_prepend(".")
    task = defined("def f(x):\n    import late_helper\n    return late_helper.double(x)")["f"]
    try:
        assert cached_map(task, [1, 2]) == [2, 4]  # a warning would be an error
    finally:
        sys.modules.pop("late_helper", None)


def test_the_false_mark_about_a_docstring_in_an_old_cache_is_ignored(cached_map, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(SideEffects, "_first_change", lambda _: "a docstring")
        with pytest.warns(CorrectnessWarning, match="a docstring"):
            cached_map(abs, [-1])
    assert cached_map(abs, [-1]) == [1]


NESTED = """
import parallelz
def page(path):
    try:
        return get(path)
    except OSError:
        return None
def station(name):
    pages = [name + "2023", name + "2024"]
    return parallelz.map(page, pages, context="threads", n=2, cache="inner", progress=False)
"""


@pytest.mark.filterwarnings("ignore::parallelz.PerformanceWarning")
def test_an_inner_cached_map_hides_no_caught_error(service, script, cached_map):
    station = script(NESTED)["station"]
    service.status_for = lambda path: 503 if path == "/b2023" else 200
    assert cached_map(station, "ab")[1][0] is None
    service.status_for = lambda _: 200
    found, cost = service.cost_of(lambda: cached_map(station, "ab"))
    assert (found[1][0].split()[0], cost) == ("/b2023", 1)


RETRYING = """
import parallelz
def station(name):
    options = {"retries": 1, "cache": "inner", "progress": False}
    return parallelz.map(get, [name], context="threads", **options)
"""


def test_an_inner_map_whose_retry_succeeds_is_no_failure(service, script, cached_map):
    station, statuses = script(RETRYING)["station"], iter([503])
    service.status_for = lambda _: next(statuses, 200)
    found = cached_map(station, "a")  # a warning would be an error
    assert service.cost_of(lambda: cached_map(station, "a")) == (found, 0)


def test_asyncio_in_the_main_thread_finds_the_default_handler_of_ctrl_c(cached_map):
    source = """
import asyncio, signal
async def handler(): return type(signal.getsignal(signal.SIGINT)).__name__
def f(_): return asyncio.run(handler())
"""
    f = defined(source)["f"]
    assert cached_map(f, [0], n=1) == [f(0)] == ["partial"]
