"""Keys cover what the user has put into native objects and libraries, and nothing more."""

import importlib
import itertools
import sys
import types
from collections import defaultdict

import pytest
from helpers_web_service import defined

from parallelz.serialize.fingerprints import assigned_settings
from parallelz.serialize.fingerprints.functions import Fingerprint

numbers = itertools.count()  # sources are remembered, so each module needs a new name

CONNECT = "db = sqlite3.connect(':memory:')\n"
QUERY = "def f(k): return db.execute('select 1').fetchall()\n"


@pytest.fixture
def inputs_of(tmp_path, monkeypatch):
    """Return the inputs in the key of a module's `f`, if its `config` has these values."""
    monkeypatch.syspath_prepend(tmp_path)
    names = []

    def load(text):
        names.append(name := f"set_up{next(numbers)}")
        (tmp_path / f"{name}.py").write_text(text)
        importlib.invalidate_caches()
        return importlib.import_module(name)

    def inputs_of(text, *, reader="", **values):
        vars(config := load("LEVEL = 3")).update(values)
        module = load(f"import os, sqlite3, sys, {config.__name__} as config\n{text}")
        if reader:
            module = load(f"from {module.__name__} import db\n{reader}")
        parts = Fingerprint(module.f).parts
        for each in map(sys.modules.pop, names):
            for value in vars(each).values():
                holder = getattr(value, "db", value)
                if isinstance(holder, sys.modules["sqlite3"].Connection):
                    holder.close()
        names.clear()
        found = {k: v for k, v in parts.items() if k.startswith("the input ")}
        return {label.partition(".")[2]: digest for label, digest in found.items()}

    return inputs_of


FILLED = {
    "statement": CONNECT + "db.execute(f'create table t{config.N}(x)')\n" + QUERY,
    "struct": "import struct\nrow = struct.Struct(config.N * 'd')\ndef f(k): return row.size",
    "cursor": CONNECT + "c = db.cursor()\nc.execute(f'create table t{config.N}(x)')\n" + QUERY,
    "filler": CONNECT + "def fill(): db.execute(f'select {config.N}')\nfill()\n" + QUERY,
    "maker": "def make(n=config.N): return sqlite3.connect('', timeout=n)\ndb = make()\n"
    + QUERY,
    "object": "class Store:\n    def __init__(self, n): self.db = sqlite3.connect('')\n"
    "store = Store(config.N)\ndef f(k): return store.db",
    "class": "class Store: db = sqlite3.connect('', timeout=config.N)\n"
    "def f(k): return Store.db",
}


@pytest.mark.parametrize("form", FILLED)
def test_the_input_of_a_native_object_counts(inputs_of, form):
    first, same, other = (inputs_of(FILLED[form], N=n) for n in (1, 1, 2))
    assert [*first] == ["N"]
    assert first == same != other


def test_a_word_with_a_short_number_is_an_input_but_an_id_is_not(inputs_of):
    assert not inputs_of(FILLED["object"], N="job48213")
    assert inputs_of(FILLED["object"], N="rk4") != inputs_of(FILLED["object"], N="rk2")


def test_the_input_counts_if_another_module_imports_the_object(inputs_of):
    assert [*inputs_of("db = sqlite3.connect('', timeout=config.N)", reader=QUERY, N=1)] == [
        "N"
    ]


def test_only_the_entries_count_that_go_into_the_object(inputs_of, monkeypatch):
    monkeypatch.setenv("MESH_SIZE", "0.5")
    monkeypatch.setattr(sys, "argv", ["run.py", "steel", "out/run1"])
    used = "config.C['a'].b, sys.argv[1], sys.argv[2], os.getenv('MESH_SIZE'), config.LEVEL"
    text = f"{CONNECT}db.execute('select ?', [str(({used}))])\n{QUERY}"
    values = {"a": types.SimpleNamespace(b=1, c=2), "plot": True}
    found = inputs_of(text, C=values, LEVEL=4)
    assert {*found} == {"C['a'].b", "argv[1]", "environ['MESH_SIZE']", "LEVEL"}


@pytest.mark.parametrize("size", ["config.C['grid']['n'][-1]", "size_of(config.C)"])
def test_an_input_counts_after_it_was_popped(inputs_of, size):
    text = (
        "def size_of(c): return max(c['grid']['n'])\n"
        f"db = sqlite3.connect('', timeout={size})\nGRID = config.C.pop('grid')\n{QUERY}"
    )
    first, same, other = (
        inputs_of(text, C={"grid": {"n": sizes, "rep": reps}})
        for sizes, reps in [([1], [0]), ([1], [0, 1]), ([1, 2], [0])]
    )
    assert "GRID['n']" in first
    assert first == same != other


def test_a_popped_entry_does_not_stand_for_that_of_another_dict(inputs_of):
    text = (
        "db = sqlite3.connect('', timeout=config.MESH['grid'])\nGRID = config.C.pop('grid')\n"
    )
    assert [*inputs_of(text + QUERY, MESH={"grid": 1}, C={"grid": [1]})] == ["MESH['grid']"]


WITHOUT_INPUTS = {
    "constants": "from sqlite3 import connect\nfrom math import *\nSIZES = [1, 2]\n"
    "db = connect('', timeout=SIZES[0] * pi * config.LEVEL)\n" + QUERY,
    "covered": "db = sqlite3.connect('', timeout=config.N)\ndef f(k): return db, config.N",
    "file": "db = sqlite3.connect(config.PATH, timeout=config.N)\n" + QUERY,
    "passing": "import time\nT = time.time()\nAPI_KEY = 'abc'.upper()\n"
    f"{CONNECT}db.execute('select ?, ?, ?', (T, API_KEY, str(config.PATH)))\n{QUERY}",
    "script": f"{CONNECT}{QUERY}if __name__ == '__main__': print(db, config.N)",
    "printed": f"{CONNECT}print(db.total_changes, 'rows in', config.N, 's')\n{QUERY}",
    "plumbing": "import threading\nlimit = threading.Semaphore(config.N)\ndef f(k): limit",
}


@pytest.mark.parametrize("form", WITHOUT_INPUTS)
def test_other_modules_keep_their_keys(inputs_of, form, tmp_path):
    assert inputs_of(WITHOUT_INPUTS[form], N=1, PATH=tmp_path / "runs.db") == {}


@pytest.fixture
def settings_of(monkeypatch):
    """Return the settings in the key of a task that uses a library, after these cells."""

    def settings_of(*cells):
        library = types.ModuleType("solver")
        library.__spec__ = importlib.machinery.ModuleSpec("solver", None)
        library.options, library.counts = {"dt": 1}, defaultdict(int)
        library.mesh = types.SimpleNamespace(size=1)
        monkeypatch.setitem(sys.modules, "solver", library)
        monkeypatch.setattr(assigned_settings, "script_texts", lambda: cells)
        names = defined("\n".join(["import solver", "def task(k): return solver", *cells]))
        parts = Fingerprint(names["task"]).parts
        assert not library.counts
        start = "the setting solver"
        return {k.removeprefix(start): v for k, v in parts.items() if k.startswith(start)}

    return settings_of


@pytest.mark.parametrize(
    ("cells", "place"),
    [
        (["import solver", "solver.options['dt'] = VALUE"], ".options['dt']"),
        (["import solver as s; s.mesh.size += VALUE"], ".mesh.size"),
        (["from solver import options", "options.update(dt=VALUE)"], ".options"),
        (["from solver import *\nfor k in ['dt']: options[k] = VALUE"], ".options"),
        (["import solver\nsolver.order, x = VALUE, 0"], ".order"),
        (["def main():\n    import solver\n    solver.order = VALUE\nmain()"], ".order"),
        (["import solver\nsolver.rule = lambda: VALUE"], ".rule"),
    ],
)
def test_an_assigned_setting_counts(settings_of, cells, place):
    first, same, other = (
        settings_of(*(each.replace("VALUE", value) for each in cells)) for value in "223"
    )
    assert [*first] == [place]
    assert first == same != other


@pytest.mark.parametrize(
    "cell",
    [
        "solver.api_key = 'new'",
        "from solver import mesh\ndef fill(mesh, k): mesh[k] = 0",
        "def later(): solver.counts['a'] = solver.missing = 1",
        "def task(k): solver.options['dt'] = k",
        "import json; json.JSONEncoder.item_separator = ', '",
        "own = dict(); own['dt'] = solver.options['dt']",
    ],
)
def test_other_assignments_leave_the_key_as_it_is(settings_of, cell):
    assert settings_of("import solver", cell) == {}
