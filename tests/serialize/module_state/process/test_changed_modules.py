"""What a program has changed in its modules reaches the tasks of its maps, and no others."""

import os
import subprocess
import sys
from textwrap import dedent
from types import SimpleNamespace

import helpers_module_scripts
import pytest

from parallelz.client.wire.outgoing import module_changes, module_data_notice
from parallelz.serialize.module_state.packing import Packer

pytestmark = [pytest.mark.process, pytest.mark.slow]

run = helpers_module_scripts.run

TIMEOUT_S = 120


SETTINGS = """
    import collections, configparser, dataclasses, enum, functools, os, threading
    import numpy as np

    class Mode(enum.Enum):
        FAST, EXACT = 1, 2

    @dataclasses.dataclass(slots=True)
    class Solver:
        tol: float = 1

    class Model:
        mass = 1
        def __init__(self): self.reset()
        def reset(self): self.dt, self.data = dt, data
        def __call__(self): return self.mass, self.dt, self.data

    AUTO = object()
    dt, data, is_fast, mode, choice, _lazy = 1, None, False, Mode.FAST, None, None
    options = {"a": 1, "pid": os.getpid(), "lock": threading.Lock()}
    solver, ini, table, hooks = Solver(), configparser.ConfigParser(), {}, []
    grid = np.ones((4, 4))
    column, pair = grid[:, 1], (np.zeros(2), [])

    def load(values): globals().update(values)
    def force(x, k=1): return k * x
    def lazy():
        global _lazy
        if _lazy is None: _lazy = Solver()
        return _lazy

    def run(x):
        options["item"] = x
        return (
            Model()(), is_fast, mode, choice is AUTO, options.get("a"), options.get("b"),
            options["pid"] == os.getpid(), solver.tol, ini.sections(), len(table), force(x),
            [f(x) for f in hooks], column.sum(), grid.sum(), pair[0].sum(), pair[1], lazy().tol,
        )
"""


@pytest.mark.parametrize(
    "change",
    [
        "lab.load({'dt': 2, 'data': [1], 'is_fast': True})",
        "lab.mode, lab.choice = lab.Mode.EXACT, lab.AUTO",
        "lab.options['b'] = lab.options.pop('a')",
        "lab.solver.tol = lab.Model.mass = lab.lazy().tol = 2",
        "lab.ini.read_string('[run]')",
        "lab.table.update(dict.fromkeys(range(5000)))",
        "lab.grid[2, 1] = lab.pair[0][1] = 5; lab.pair[1].append(1)",
        "lab.grid = lab.np.ones(300_000)",
        "plain = lab.force; lab.force = lambda x: 3 * plain(x)",
        "lab.force.__defaults__ = (4,); lab.Model.__call__ = lambda self: 7",
        "factor = 3; lab.hooks.append(lambda x: factor * x)",
    ],
)
def test_a_change_travels(run, change):
    assert run(f"same(lab.force)\n{change}\nsame(lab.run)", lab=SETTINGS) == []


PLAIN = """
    import functools
    k, other, memo, log, has_log = 1, 1, {}, None, False
    def load(**values): globals().update(values)
    def reset():
        global k
        k = 1
    def run(x): return k * x, other
    cached = functools.cache(run)
    def remembered(x):
        if x not in memo: memo[x] = run(x)
        return memo[x], cached(x)
    def logged(x): return has_log and log.locked(), k
"""


def test_a_sweep_renews_memos_and_leaves_other_calls_alone(run):
    script = """
        for lab.k in (1, 2, 1, 3):
            lab.memo.clear(), lab.cached.cache_clear()
            same(lab.remembered)
        assert set(rc[:].apply_sync(lab.run, 1)) == {(1, 1)}
    """
    (text,) = run(script, lab=PLAIN)
    assert "there, lab.k is 1" in text


@pytest.mark.parametrize(
    ("call", "k"),
    [
        ("rc.add_initializer(lab.reset)", 1),
        ("rc[:].apply_sync(lab.reset)", 1),
        ("rc[:].execute('import lab; lab.k = 1', block=True)", 1),
        ("rc[:].execute('import lab; lab.reset()', block=True)", 1),
        ("rc[:].apply_sync(lab.load, k=7, other=2)", 7),
    ],
)
def test_what_engines_have_set_wins(run, call, k):
    script = f"{call}\nlab.load(k=5, other=2)\nassert each(lab.run)[0] == ({k}, 2)"
    assert run(script, lab=PLAIN) == []


def test_a_variable_that_engines_may_have_set_stays_with_a_warning(run):
    script = "rc[:].apply_sync(lab.load, k=1); lab.k = 5; assert each(lab.run)[0] == (1, 1)"
    assert "keeps its own value of lab.k" in run(script, lab=PLAIN)[0]


def test_a_change_that_cannot_travel_is_named_if_the_map_reads_it(run):
    script = "import threading; lab.load(log=threading.Lock(), has_log=True, k=2)"
    assert run(f"{script}\nsame(lab.run)", lab=PLAIN) == []
    assert "changed lab.log, but" in run("same(lab.logged)")[0]


def test_a_change_that_does_not_fit_an_edited_file_is_named(run):
    script = """
        lab.table["a"] = 2
        (folder / "lab.py").write_text("table = [1, 2, 3]\\ndef run(x): return len(table)")
        each(lab.run)
    """
    texts = run(script, lab="table = {'a': 1}\ndef run(x): return len(table)")
    assert "has changed since this program imported it" in texts[0]
    assert any("cannot load your changes to lab.table" in text for text in texts)


def test_imports_see_the_settings_of_their_time_and_keep_their_own_effects(run):
    early = "import os, lab; lab.other = os.getpid(); from lab import k"
    late = """
        import os, early, lab
        from lab import k
        def run(x): return early.k, k, lab.k, lab.other == os.getpid()
    """
    script = "import early; lab.k = [2]; import late; same(late.run); lab.k = 3; same(late.run)"
    assert run(script, lab=PLAIN, early=early, late=late) == []
    assert run("import importlib, late; importlib.reload(late); same(late.run)") == []
    # Like a second program on these engines, this gets the module of their first import.
    texts = run(
        "import sys; del sys.modules['late']; each(lab.run); import late; each(late.run)"
    )
    assert "another value of late.k" in texts[0]
    assert "imported late with other settings" in texts[0]


def test_a_map_does_not_find_what_was_cached_without_its_patch(run):
    script = """
        lab.force = lambda x: 5 * x
        view = rc.load_balanced_view().with_flags(cache=folder / "cache")
        assert [view.apply_sync(lab.run, x) for x in (1, 2)] == [1, 2]
        same(lab.run, cache=folder / "cache")
        lab.unread = 1
        count = len(rc.history)
        same(lab.run, cache=folder / "cache")
        assert len(rc.history) == count
    """
    assert len(run(script, lab="def force(x): return x\ndef run(x): return force(x)")) == 1


def test_results_are_not_cached_if_a_patch_cannot_travel(run):
    script = """
        import random
        lab.force = lambda x, rng=random.Random(1): 5 * x
        each(lab.run, cache=folder / "cache")
        count = len(rc.history)
        each(lab.run, cache=folder / "cache")
        assert len(rc.history) > count
    """
    texts = run(script, lab="def force(x): return x\ndef run(x): return force(x)")
    assert any("changed lab.force, but" in text for text in texts)


def test_a_snapshot_keeps_no_data_or_file_alive(run):
    lab = """
        import numpy as np
        raw, parts, rows = np.ones(9), {"a": [np.ones(9)]}, [np.ones(9)] * 2000
        def run(x): return raw, parts, rows
    """
    script = """
        import weakref
        lab.log = open(folder / "log", "w")
        import late
        lab.log.close()
        held = [*map(weakref.ref, [lab.raw, lab.parts["a"][0], lab.rows[0], lab.log])]
        lab.raw = lab.parts = lab.rows = lab.log = None
        assert all(each() is None for each in held)
        same(lab.run)
    """
    assert run(script, lab=lab, late="") == []


def test_a_modules_warning_points_at_its_importer(run):
    script = """
        import warnings
        with warnings.catch_warnings(record=True) as seen: import late
        assert seen[0].filename == "<string>"
    """
    assert run(script, lab="", late="import warnings; warnings.warn('old', stacklevel=2)") == []


def test_a_small_change_to_a_large_array_is_seen(run):
    lab = "import numpy as np\ngrid = np.zeros(2_200_000)\ndef run(x): return grid[x]"
    assert run("lab.grid[1] = 5; same(lab.run)", lab=lab) == []
    (text,) = run("rc[0].apply_sync(lab.run, 1)")
    assert "lab.grid is as the import sets it" in text


def test_a_loop_of_maps_names_the_data_that_slows_it_down(run, monkeypatch, capsys):
    clock = iter([100, 104, 105, 109, 110, 114, 115, 119])  # 4 s to compare, and 1 s to map
    monkeypatch.setattr(module_data_notice, "time", SimpleNamespace(monotonic=clock.__next__))
    notice = module_data_notice.ModuleDataNotice()
    monkeypatch.setattr(module_changes, "module_data_notice", notice)
    run("for _ in range(4): same(abs)", lab="import numpy as np\ngrid = np.zeros(2_200_000)")
    said = capsys.readouterr().err
    assert "8.0 s on looking for changes to lab.grid" in said
    assert said.count("lab.grid") == 1


def test_a_loop_of_maps_names_the_change_that_slows_it_down(run, monkeypatch, capsys):
    clock = (100 + k * 0.05 + part for k in range(40) for part in (0, 0.04))
    monkeypatch.setattr(module_data_notice, "time", SimpleNamespace(monotonic=clock.__next__))
    notice = module_data_notice.ModuleDataNotice()
    monkeypatch.setattr(module_changes, "module_data_notice", notice)
    run(
        "lab.archive += map(float, range(9000))\nfor _ in range(35): same(abs)",
        lab="archive = []",
    )
    assert capsys.readouterr().err.count("on sending your changes to lab.archive") == 1


def test_large_data_is_pickled_again_only_after_an_edit(run, monkeypatch):
    pickled, pickle = [], Packer._pickle

    def counting(packer, edits, *limit):
        pickled.extend(edit.label for edit in edits)
        return pickle(packer, edits, *limit)

    monkeypatch.setattr(Packer, "_pickle", counting)
    lab = "words = {k: [k] for k in range(9000)}\ndef run(x): return words[x]"
    script = "for k in (5, 5, 5, 6, 6): lab.words[1][0] = k; same(lab.run)"
    assert run(script, lab=lab) == []
    assert pickled.count("lab.words") == 2


EXPORTED = """
    import threading
    class Speller:
        def __init__(self): self.words, self.lock = [], threading.Lock()
        def learn(self, word): self.words.append(word)
        def knows(self, word): return word in self.words
    _default = Speller()
    learn, knows = _default.learn, _default.knows
"""


@pytest.mark.parametrize("f", ["lab.knows", "lambda x: lab.knows(x)", "lambda x: knows(x)"])
def test_the_object_behind_exported_methods_reaches_tasks_and_the_cache(run, f):
    script = f"""
        from lab import knows
        for word in (3, 1, 2):
            lab.learn(word)
            same({f}, cache=folder / "cache")
        count = len(rc.history)
        same({f}, cache=folder / "cache")
        assert len(rc.history) == count
    """
    assert run(script, lab=EXPORTED) == []


def test_data_that_was_dropped_after_an_import_is_warned_of(run):
    late = "import lab\ncount = len(lab.rows)\ndef run(x): return count"
    script = (
        "lab.rows = [*map(float, range(50_000))]; import late; lab.rows = []; each(late.run)"
    )
    (text,) = set(run(script, lab="rows = []", late=late))
    assert "another value of late.count" in text
    assert "dropped large data" in text


def test_a_librarys_object_is_warned_of_only_if_the_program_edits_it(run):
    pytest.importorskip("jinja2")
    lab = """
        import jinja2, threading
        pages = jinja2.Environment(loader=jinja2.DictLoader({"a": "{{ x }}"}))
        pages.lock = threading.Lock()
        def run(x): return pages.get_template("a").render(x=x)
    """
    assert run("lab.run(0); same(lab.run)", lab=lab) == []
    (text,) = run("lab.pages.globals['x'] = 1; same(lab.run)")
    assert "changed lab.pages, but" in text


def test_a_function_without_a_module_is_mapped_and_shipped(run):
    script = """
        for text, k in [("k * x", 2), ("k * x", 3), ("k + x", 3)]:
            lab.force = eval(f"lambda x: {text}", {"k": k})
            for f in (lab.force, lab.run):
                same(f)
                same(f, cache=folder / "cache")
    """
    assert run(script, lab="force = abs\ndef run(x): return force(x)") == []


def test_a_context_variable_that_the_program_has_set_is_warned_of(run):
    lab = """
        import contextvars
        rate = contextvars.ContextVar("rate", default=1)
        def run(x): return rate.get() * x
    """
    assert run("same(lab.run)", lab=lab) == []
    (text,) = run("lab.rate.set(2); each(lab.run)")
    assert "changed lab.rate, but" in text


def test_modules_that_are_older_than_parallelz(tmp_path):
    (tmp_path / "old.py").write_text(
        "import time, types, zmq\nsolver = types.SimpleNamespace()\n"
        "a = 1\nb = 1\nstart, library = time.time(), zmq.ZMQError(msg=str(time.time()))\n"
    )
    (tmp_path / "driver.py").write_text(
        "import os, old, parallelz\nc, pid = 1, os.getpid()\n"
        "def run(_): old.start, old.library, old.solver;"
        " return old.a, old.b, c, pid == os.getpid()"
    )
    (tmp_path / "job.py").write_text(
        "import old; old.a = old.solver.tol = 2\nimport driver, parallelz\n"
        "old.b = driver.c = old.solver.steps = 3\n"
        "with parallelz.Cluster(n=1) as rc, parallelz.using(rc):\n"
        "    print(*parallelz.imap(driver.run, [0])); rc[0].apply_sync(driver.run, 0)"
    )
    done = subprocess.run(
        [sys.executable, "job.py"],
        cwd=tmp_path,
        env=os.environ | {"IPYTHONDIR": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=True,
    )
    assert done.stdout.strip() == "(1, 3, 3, True)"
    assert "another value of old.a, old.solver than" in done.stderr
    assert "old.a is as the import sets it" in done.stderr


def test_a_notebook_gets_the_list_of_its_loop(tmp_path):
    jupyter = pytest.importorskip("jupyter_client.manager")
    (source := tmp_path / "lab.py").write_text(dedent(PLAIN))
    manager, client = jupyter.start_new_kernel(startup_timeout=TIMEOUT_S, cwd=str(tmp_path))

    def printed_by(cell):
        shown = []
        cell += "\nprint(parallelz.map(lab.run, [2], n=1, progress=False), lab.run(2))"
        client.execute_interactive(cell, output_hook=shown.append, timeout=TIMEOUT_S)
        return "".join(each["content"].get("text", "") for each in shown).strip()

    try:
        first = "%load_ext autoreload\n%autoreload 2\nimport parallelz, lab\nlab.load(k=3)"
        assert printed_by(first) == "[(6, 1)] (6, 1)"
        source.write_text(dedent(PLAIN).replace("k * x, other", "k + x, 9") + "print(end='')")
        assert printed_by("lab.k = 5") == "[(7, 9)] (7, 9)"
    finally:
        client.stop_channels()
        manager.shutdown_kernel()
