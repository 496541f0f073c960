"""What becomes of flags, registries, collections and large data, and what engines check.

Each program is a module `lab`, a script, and the variable that its one warning must name.
"""

import time
from textwrap import dedent

import helpers_module_scripts
import psutil
import pytest

from parallelz.serialize.module_state.packing import Packer
from parallelz.system.machine import clock_readings

pytestmark = [pytest.mark.process, pytest.mark.slow]

run = helpers_module_scripts.run

HEAD = """
    lv = rc.load_balanced_view(targets=rc.ids[:1])
    def view(f, items=(1, 2)): return lv.map_sync(f, items, chunksize=1)
    def there(f):
        import warnings
        with warnings.catch_warnings(action="ignore"):
            return rc[rc.ids[0]].apply_sync(f)
"""

LOADER = """
    import numpy
    _table, _name = None, ""
    def read(name):
        global _table
        _table = numpy.full(200_000, len(name))
    def load(name):
        global _name
        read(name); _name = name
    def run(x):
        if x == 0: return 0
        if _name != "default": load("default")
        return int(_table[x])
"""

SCRATCH = """
    T, memo, hits = 1, {}, []
    def run(x, k=1):
        if x not in memo: memo[x] = T * k * x
        return memo[x]
    def note(x): hits.append(x)
    def state(): return memo, hits
"""

GETTER = """
    import functools, os, types
    @functools.cache
    def settings(): return types.SimpleNamespace(k=1, pid=os.getpid())
    def run(x): return settings().k * x, settings().pid == os.getpid()
"""

PROGRAMS = {
    "a name stays with its large data": (LOADER, "lab.load('default'); view(lab.run)", None),
    "a name stays with the data of a trial": (LOADER, "lab.run(1); same(lab.run)", None),
    "only a later item needs the data": (
        LOADER,
        "lab.load('default'); assert view(lab.run, [0, 1]) == [0, 7]",
        None,
    ),
    "a later item loads other data": (
        LOADER.replace('_name != "default"', "_table is None"),
        "lab.read('mine'); view(lab.run, [0, 1])",
        "lab._table",
    ),
    "a path travels if the tasks test the connection": (
        """
        import sqlite3
        _path, _db = "default", None
        def connect(path):
            global _path, _db
            _path, _db = path, sqlite3.connect(":memory:")
        def run(x):
            if _db is None: connect(_path)
            return _path""",
        "lab.connect('mine'); same(lab.run)",
        "lab._db",
    ),
    "a class registers itself through a helper with a library": (
        """
        import re
        NAMES = []
        def enter(kind): NAMES.append(re.sub("[aeiou]", "", kind.__name__))
        class Kernel:
            def __init_subclass__(cls): enter(cls)
        def run(x): return Kernel.__name__, NAMES""",
        "class Ramp(lab.Kernel): pass\nsame(lab.run); assert view(lab.run)[0] == lab.run(1)",
        None,
    ),
    "classes register themselves under a keyword, between maps": (
        """
        KINDS, ALL = {}, []
        class Kernel:
            def __init_subclass__(cls, name=None):
                KINDS[name or cls.__name__] = cls; ALL.append(cls)
        def run(x): return Kernel.__name__, [*KINDS], len(ALL)""",
        "class A(lab.Kernel): pass\nassert view(lab.run)[0] == lab.run(1)\n"
        "class B(lab.Kernel, name='b'): pass\nassert view(lab.run)[0] == lab.run(1)\n"
        "same(lab.run)",
        None,
    ),
    "objects that only list themselves stay the engine's": (
        """
        class Cell:
            all = []
            def __init__(self): Cell.all.append(self)
        def run(x): Cell()
        def count(): return len(Cell.all)""",
        "lab.run(0); view(lab.run); assert there(lab.count) == 2",
        None,
    ),
    "an unforeseen idiom is loud": (
        """
        import os
        is_fast = False
        def hurry():
            global is_fast
            is_fast = True; os.getpid()
        def run(x):
            if x < 0: hurry()
            return is_fast""",
        "lab.hurry(); each(lab.run)",
        "lab.is_fast",
    ),
    "a trial has taken a rare branch": (
        """
        import math
        ROOTS = {}
        def run(x):
            if x > 9 and x not in ROOTS: ROOTS[x] = math.sqrt(x)
            return ROOTS.get(x, 0)""",
        "lab.run(16); same(lab.run)",
        None,
    ),
    "tasks report only rare problems": (
        """
        import os
        class Log:
            def __init__(self): self.lines = []
            def note(self, text): self.lines.append(text + os.linesep)
        log = Log()
        def run(x): return log.note("large") if x > 9 else x""",
        "lab.log.note('start'); same(lab.run); view(lab.run)",
        None,
    ),
    "a value has no shape yet": (
        "class Lazy: shape = (None, 3)\nk = None\ndef run(x): return k.shape",
        "lab.k = lab.Lazy(); assert view(lab.run, [1]) == [(None, 3)]",
        None,
    ),
    "a counter agrees by chance": (
        "step = 0\ndef run(x):\n    global step\n    step += 1\n    return step",
        "lab.step = 1; view(lab.run, [1])",
        "lab.step",
    ),
    "a new dict keeps what two maps add": (
        SCRATCH,
        "lab.memo = {9: 0}; view(lab.run, [1]); view(lambda x: lab.run(x), [2])\n"
        "assert there(lab.state)[0] == {9: 0, 1: 1, 2: 2}",
        None,
    ),
    "a memo that is reset for each map is new there, too": (
        SCRATCH,
        "import functools\nfor k in (2, 3):\n    lab.memo = {}\n"
        "    assert view(functools.partial(lab.run, k=k), [1]) == [k]",
        None,
    ),
    "a new memo follows a sweep": (
        SCRATCH,
        "lab.memo = {}\nfor lab.T in (2, 3): assert view(lab.run, [1]) == [lab.T]",
        None,
    ),
    "a trial after a reset is not collected": (
        SCRATCH,
        "lab.hits = []; lab.note(0); view(lab.note); assert there(lab.state)[1] == [1, 2]",
        None,
    ),
    "tasks push and pop on the program's list": (
        "PATH = []\ndef run(x):\n    PATH.append(x)\n    return len(PATH), PATH.pop()",
        "lab.PATH = [7]; assert view(lab.run) == [(2, 1), (2, 2)]",
        None,
    ),
    "large data arrives under other names": (
        """
        import types
        ROWS, TABLE = [], None
        model = types.SimpleNamespace(data=ROWS)
        def count(x): return len(model.data)
        def size(x, name="table"): return len(globals()[name.upper()])""",
        "lab.ROWS.extend(range(20_000)); lab.TABLE = bytes(200_000)\n"
        "assert view(lab.count, [1]) + view(lab.size, [1]) == [20_000, 200_000]",
        None,
    ),
    "a setting stands beside a count": (
        """
        STATE = {"dt": 1, "calls": 0}
        def refine(): STATE.update(dt=2)
        def run(x): STATE["calls"] += 1; return STATE["dt"]""",
        "lab.refine(); lab.run(0); assert view(lab.run) == [2, 2]",
        None,
    ),
    "a connection that the program has configured": (
        """
        import sqlite3
        _path = _db = None
        def connect(path):
            global _path, _db
            if path != _path: _path, _db = path, sqlite3.connect(path)
            return _db
        def run(x): return connect(":memory:").execute("pragma user_version").fetchone()""",
        "lab.connect(':memory:').execute('pragma user_version = 7'); view(lab.run)",
        "lab._db",
    ),
    "a field is edited between maps": (
        "import numpy\nfield = numpy.zeros(40_000)\ndef run(x): return float(field[x])",
        "for k in range(3): assert view(lab.run) == [k, k]; lab.field[:] += 1",
        None,
    ),
    "a cached model outlasts a sweep, and a cached result does not": (
        """
        import functools, pathlib
        T = 1
        @functools.lru_cache
        def load(path, *, mode): return object()
        @functools.cache
        def rate(name): return globals()[name]
        def run(x):
            load(pathlib.Path("a"), mode=1)
            return rate("T"), load.cache_info().hits""",
        "for lab.T in (2, 3, 4): assert view(lab.run, [1]) == [(lab.T, lab.T - 2)]",
        None,
    ),
    "cached settings are edited": (GETTER, "lab.settings().k = 2; view(lab.run)", "k of lab"),
    "cached settings are only read": (GETTER, "lab.settings().k; same(lab.run)", None),
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_program_is_right_or_is_warned(run, name):
    lab, script, label = PROGRAMS[name]
    texts = run(dedent(HEAD) + script, lab=lab)
    assert [f"changed {label}" in text for text in texts] == ([True] if label else []), texts


def test_each_map_that_lacks_a_value_warns(run):
    lab = LOADER.replace('_name != "default"', "_table is None")
    script = "for name in ('a', 'bc'): lab.read(name); view(lab.run)"
    assert len(run(dedent(HEAD) + script, lab=lab)) == 2


def test_the_warning_of_a_check_is_no_objection_to_caching(run):
    lab = PROGRAMS["an unforeseen idiom is loud"][0]
    script = """
        from parallelz.serialize.module_state import patching
        lab.hurry()
        assert view(lambda x: (lab.run(x), patching.module_state.objection))[1] == (False, "")
    """
    assert len(run(dedent(HEAD) + dedent(script), lab=lab)) == 1


def test_a_view_does_not_pickle_data_that_no_task_names(run, monkeypatch):
    pickled, pickle = [], Packer._pickle

    def counting(packer, edits, *limit):
        pickled.extend(edit.label for edit in edits)
        return pickle(packer, edits, *limit)

    monkeypatch.setattr(Packer, "_pickle", counting)
    lab = "k, rows = 1, None\ndef run(x): return k * x"
    script = "lab.k, lab.rows = 2, [[k] for k in range(5000)]; assert view(lab.run) == [2, 4]"
    assert run(dedent(HEAD) + script, lab=lab) == []
    assert set(pickled) == {"lab.k"}


def test_a_small_number_is_no_clock_reading_after_a_long_sleep(monkeypatch):
    now_s = time.time()
    monkeypatch.setattr(psutil.Process, "create_time", lambda _: now_s - 10**9)
    assert not clock_readings.is_clock_reading(0.5)
    assert clock_readings.is_clock_reading(time.monotonic())
