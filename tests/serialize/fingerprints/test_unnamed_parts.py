"""Keys cover what code finds by strings, by `getattr` or as subclasses, and little else."""

from __future__ import annotations

import importlib
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from numpy.random import MT19937, RandomState

from parallelz import CannotCache
from parallelz.cache import reading_notice
from parallelz.cache.watching.loaded_code import check_data
from parallelz.serialize.fingerprints import found_by_name
from parallelz.serialize.fingerprints.calls import CallKeys
from parallelz.serialize.fingerprints.uses import Surroundings
from parallelz.serialize.functions.quoted_names import QuotedNames
from parallelz.serialize.payload import PLAIN


def key_of(source, *args, **how):
    names = {"__name__": "__main__"}
    exec(source, names)
    keys = CallKeys(names["f"], lambda _: None, {}, **how)
    return keys.digest, keys.key_of((PLAIN, args, {}))[0]


@pytest.mark.parametrize(
    ("word", "package", "text", "expected"),
    [
        ("query", "pandas", "x < @limit", {"limit"}),
        ("print", "pandas", "x < @limit", set()),
        ("evaluate", "numexpr", "x * limit", {"x", "limit"}),
        ("evaluate", "keras", "x * limit", set()),
        ("ols", "patsy", "y ~ bend(z)", {"bend"}),
        ("dmatrix", "patsy", "bend(z, limit)", {"bend", "limit"}),
        ("ols", "patsy", "the limit of x", set()),
        ("sql", "duckdb", "select x from other, table limit 3", {"table"}),
        ("execute", "sqlite3", "select x from table", set()),
        ("make", "gymnasium", "__main__:bend", {"bend"}),
    ],
)
def test_a_string_names_variables_only_for_its_library(word, package, text, expected):
    names = {"x": 1, "limit": 2, "bend": abs, "table": type("Table", (), {"columns": ()})()}
    assert QuotedNames({word}, {package}).in_text(text, names) == expected


@pytest.mark.parametrize(
    ("source", "argument"),
    [
        ("def f(t): return t.query('x < @limit')", 0),
        ("def f(t): return [t.eval(q) for q in ('x', 'x < @limit')]", 0),
        ("Q = ['x < @limit']\ndef f(t): return t.query(Q[0])", 0),
        ("def g(): return limit\ndef f(t, x=0): return t.query('@x < @g()')", 0),
        ("def f(q): return T.query(q)", "x < @limit"),
        (
            "class A: ...\nclass B(A): ...\nclass C(B): n = limit\n"
            "f = lambda _: A.__subclasses__()",
            0,
        ),
    ],
)
def test_only_what_may_be_looked_up_counts(source, argument):
    def key(limit, x):
        return key_of(f"limit = {limit}\nx = {x}\nclass Other: n = x\n{source}", argument)

    assert key(1, 1) == key(1, 2) != key(2, 1)


@pytest.fixture
def bench(tmp_path, monkeypatch):
    (folder := tmp_path / "unnamed_bench").mkdir()
    (folder / "config.py").write_text("SHIFT = 0")
    (folder / "__init__.py").write_text(
        "from . import config as _config\n"
        "def f1(): return _config.SHIFT\n"
        "def choose(n): return globals()[f'f{n}']()\n"
        "def late():\n from . import config\n return config.SHIFT\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("unnamed_bench")
    del sys.modules["unnamed_bench"], sys.modules["unnamed_bench.config"]


@pytest.mark.parametrize("call", ["getattr(b, f'f{n}')()", "choose(n)", "late()"])
def test_variables_behind_a_chosen_function_count(bench, call):
    source = f"import unnamed_bench as b\nfrom unnamed_bench import *\ndef f(n): return {call}"
    before = key_of(source)
    assert key_of(source) == before
    bench.config.SHIFT = 1
    assert key_of(source) != before


def test_the_state_of_a_modules_generator_counts_unless_the_system_has_seeded_it(bench):
    def key(generator, *seed):
        if seed:
            generator.seed(*seed)
        bench.config.SHIFT = generator
        return key_of("from unnamed_bench import f1 as f")

    assert key(RandomState(), None) == key(RandomState(), None)
    keys = [key(RandomState(), seed) for seed in (None, 1, 2, [1], [2])]
    keys += (key(RandomState(MT19937(seed))) for seed in (1, 2, 2**127, 2**127 + 1))
    assert len({*keys}) == len(keys)


def test_nested_data_counts_for_a_module_that_is_loaded_by_name(bench, monkeypatch):
    def states(shift):
        bench.config.SHIFT = {"a": [shift]}
        return found_by_name.settable_data()

    monkeypatch.setattr(found_by_name, "script_texts", lambda: ["config.SHIFT = ..."])
    assert states(1) == states(1) != states(2)
    expected = SimpleNamespace(settable_data=states(1).items(), roots=[])
    check_data(expected, ["unnamed_bench.config"])
    states(2)  # as on an engine that has imported the module itself
    with pytest.raises(CannotCache, match="SHIFT has another value"):
        check_data(expected, ["unnamed_bench.config"])


def test_a_function_that_the_script_takes_from_itself_counts():
    source = "import sys\ndef a(): return {}\ndef f(n): getattr(sys.modules[__name__], n)()"
    assert key_of(source.format(1)) == key_of(source.format(1)) != key_of(source.format(2))


@pytest.mark.usefixtures("bench")
def test_slow_reading_is_announced_once(monkeypatch, capsys):
    clock = SimpleNamespace(thread_time=lambda: 0)
    monkeypatch.setattr(reading_notice, "time", clock)
    at_module = reading_notice.ReadingNotice("f").at_module
    key_of("from unnamed_bench import f1 as f", at_module=at_module)
    assert not capsys.readouterr().err
    clock.thread_time = lambda: 3
    key_of("from unnamed_bench import f1 as f", at_module=at_module)
    assert capsys.readouterr().err.count("unnamed_bench") == 1


@pytest.mark.posix(reason="two slashes begin the name of a server")
def test_no_string_names_the_root_folder(tmp_path):
    texts = ["/", "//", "///", "//.", "//..", "/../*/*.conf", "//*/*.conf", f"/{Path.home()}"]
    assert not [*Surroundings(str(tmp_path)).named_by(texts)]


def test_long_texts_are_quickly_told_from_patterns(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "a").touch()
    texts = [f"{k}{'text' * 250}{end}" for k in range(5000) for end in ("", "?")]
    start = time.thread_time()
    found = [*Surroundings(str(tmp_path)).named_by([*texts, "./data/*"])]
    assert time.thread_time() - start < 2  # a quadratic search takes several times as long
    assert [Path(name) for _, name in found] == [Path("data/*")]
