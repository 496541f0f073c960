"""A balanced view's maps bring the program's changes, and leave the engines' state alone."""

from __future__ import annotations

import subprocess
import sys
import textwrap

import pytest

pytestmark = [pytest.mark.process, pytest.mark.slow]

LAB = """
import functools, heapq, numpy
STEPS, RANK, CALLS, FOUND, ARCHIVE, VERBOSE = 1, None, 0, [], [], False
TABLE = numpy.zeros(200_000)
GRID = numpy.zeros(2_200_000)
def cell(_): return float(GRID[7])
class Telescope:
    @functools.cached_property
    def gain(self): return 1
TELESCOPE = Telescope()
def gain(_): return TELESCOPE.gain
def scaled(x): return STEPS * x
def rank(_): return RANK
def first(_): return STEPS, float(TABLE[0])
def archived(_): return STEPS, len(ARCHIVE)
PAGES = None
def load_pages(width):
    global PAGES
    PAGES = [f"{n:{width}}" for n in range(2000)]
def page_width(number):
    if not number: return 0
    if PAGES is None: load_pages(1000)
    return len(PAGES[0])
def set_up(rank):
    global RANK
    RANK = rank
def search(x):
    global CALLS
    CALLS += 1
    FOUND.append(x)
@functools.cache
def steps(): return STEPS
def remembered(_): return steps()
@functools.cache
def store(): return []
class Plain: rate = 1
class Slots: __slots__ = ["rate"]
def closure():
    rate = 1
    return lambda: rate
def defaults(rate=1, *, other=1): return rate, other
PLAIN, SLOTS, INNER, OPTIONS, SMALL = Plain(), Slots(), closure(), {"a": 1}, numpy.ones(2)
SLOTS.rate = 1
def everything(_):
    objects = Plain.rate, PLAIN.rate, SLOTS.rate, [*OPTIONS], [*ARCHIVE], float(SMALL[0])
    return STEPS, objects, INNER(), defaults(), dict(vars(defaults))
COUNTS, BEST = numpy.zeros(4), []
def tally(x):
    numpy.add.at(COUNTS, x, 1)
    heapq.heappush(BEST, x)
def keep(x): store().append((x, VERBOSE)[0])
"""

HEAD = """
import warnings, pytest, parallelz, lab
warnings.simplefilter("error", parallelz.CorrectnessWarning)
rc = parallelz.Cluster(n=1).start_and_connect_sync()
lv, engine = rc.load_balanced_view(), rc[0]
def one(f, **options): return lv.map_sync(f, [1], **options)[0]
def warns(text): return pytest.warns(parallelz.CorrectnessWarning, match=text)
"""

PROGRAMS = {
    "every kind of map brings a setting": """
        lab.STEPS = 5
        assert one(lab.scaled) == one(lab.scaled, save_as="x") == 5
        assert one(lab.scaled, cache="cache") == 5
        assert [*lv.imap(lab.scaled, [1, 2, 3], chunksize=2)] == [5, 10, 15]
        for executor in (rc.executor(), lv.executor):
            assert [*executor.map(lab.scaled, [1])] == [5]
        assert lv.parallel(block=True)(lambda part: [*map(lab.scaled, part)])([1]) == [5]
        lv.map_async(lambda x: 1 / 0, [1], save_as="failed").wait()
        assert rc.resubmit("failed", function=lab.scaled).get() == [5]
        with warns("lab.STEPS is 1"):
            assert lv.apply_sync(lab.scaled, 1) == 1
        assert rc[:].map_sync(lambda _: vars(lab)["STE" + "PS"], [1]) == [1]
    """,
    "a long list that tasks can load is measured again only when it has other items": """
        from unittest import mock
        from parallelz.serialize.module_state.packing import Packer
        lab.load_pages(1000)
        assert lv.map_sync(lab.page_width, [0]) == [0]
        with mock.patch.object(Packer, "exceeds", side_effect=SystemExit):
            assert lv.map_sync(lab.page_width, [0]) == [0]
        lab.PAGES[:] = [each[-100:] for each in lab.PAGES]
        assert one(lab.page_width) == 100
    """,
    "a reload of a helper is reported if it undoes a direct call": """
        import importlib, pathlib
        pathlib.Path("rounding.py").touch()
        pathlib.Path("meter.py").write_text(
            "import rounding\\nGAIN = 1\\ndef read(x): return GAIN * x"
        )
        import meter, rounding
        def set_gain(): meter.GAIN = 5
        engine.apply_sync(set_gain)
        importlib.reload(rounding)
        assert one(lab.scaled) == 1
        with warns("reload of rounding.*set_gain has put into meter.GAIN"):
            assert one(meter.read) == 1
        engine.apply_sync(set_gain)
        assert one(meter.read) == 5
        importlib.reload(rounding), importlib.reload(meter)
        assert one(meter.read) == 1
        executor = rc.executor(initializer=set_gain)
        assert [*executor.map(meter.read, [1])] == [5]
        importlib.reload(rounding)
        assert [*executor.map(meter.read, [1])] == [5]
    """,
    "each kind of change is noticed after a map without any": """
        from parallelz.client.wire.outgoing.view_changes import ViewChanges
        cell = "INNER.__closure__[0].cell_contents"
        def edit():  # shows that the program fills these, which the strings below would hide
            lab.ARCHIVE.append(2)
            lab.OPTIONS["b"] = lab.SMALL[0] = 2
        for change, undo in [
            ("STEPS = 2", "STEPS = 1"),
            ("Plain.rate = 2", "Plain.rate = 1"),
            ("PLAIN.rate = 2", "del PLAIN.rate"),
            ("SLOTS.rate = 2", "SLOTS.rate = 1"),
            ("OPTIONS['b'] = OPTIONS.pop('a')", "OPTIONS['a'] = OPTIONS.pop('b')"),
            ("ARCHIVE.append(2)", "ARCHIVE.clear()"),
            ("SMALL[0] = 2", "SMALL[0] = 1"),
            (f"{cell} = 2", f"{cell} = 1"),
            ("defaults.__kwdefaults__['other'] = 2", "defaults.__kwdefaults__['other'] = 1"),
            ("defaults.rate = 2", "del defaults.rate"),
        ]:
            for code in ("", change):
                exec(code, vars(lab))
                assert one(lab.everything) == lab.everything(1), code
                assert (ViewChanges._unchanged is None) == (code is change), code
            exec(undo, vars(lab))
    """,
    "a small value travels after one that was too large": """
        lab.ARCHIVE = [0, 1] * 300_000
        with warns("lab.ARCHIVE"):
            assert one(lab.archived) == (1, 0)
        lab.ARCHIVE = [0, 1, 1]
        assert one(lab.archived) == (1, 3)
    """,
    "a memo follows a sweep, also back to the import's value": """
        for lab.STEPS in (1, 2, 3, 1):
            assert one(lab.remembered) == lab.STEPS
    """,
    "subclasses and names in strings come along, but not for globals": """
        import pandas
        class Model: pass
        class Linear(Model): pass
        class Unrelated: rows = (row for row in "cannot be pickled")
        def small(_): return len(pandas.DataFrame({"a": range(9)}).query("a < @limit"))
        def count(_):
            globals()["calls"] = globals().get("calls", 0) + 1
            return eval("calls")
        limit, calls = 3, 1000
        assert one(lambda _: len(Model.__subclasses__())) == 1
        assert one(small) == one(small, save_as="x") == 3
        assert rc.get_result("x")._saved.about.function == "small"
        assert [one(count), one(count)] == [1, 2]
        engine["limit"] = 4
        assert one(small) == 4
    """,
    "what tasks collect through a library stays on their engine": """
        lab.tally(0)
        with warns("lab.COUNTS|lab.BEST"):
            lv.map_sync(lab.tally, [1, 2])
        state = engine.apply_sync(eval, "lab.COUNTS.tolist(), lab.BEST", {"lab": lab})
        assert state == ([0, 1, 1, 0], [1, 2])
    """,
    "what tasks set, count and collect stays on their engine": """
        lab.search(0)
        lv.map_sync(lab.search, [1, 2])
        lv.map_sync(lab.keep, [1])
        lab.VERBOSE = True
        lv.map_sync(lab.search, [3])
        lv.map_sync(lab.keep, [2])
        state = engine.apply_sync(eval, "lab.CALLS, lab.FOUND, lab.store()", {"lab": lab})
        assert state == (3, [1, 2, 3], [1, 2])
        lab.set_up(-1)
        lv.map_sync(lab.set_up, [7])
        with warns("an engine keeps its own value of lab.RANK"):
            assert one(lab.rank) == 7
    """,
    "each edit of large data that tasks name arrives": """
        for value in 1, 2, 0:
            lab.GRID[7] = value
            assert one(lab.cell) == value
    """,
    "log records of a failed attempt reach its handlers": """
        import logging.handlers, os
        logging.root.addHandler(handler := logging.handlers.BufferingHandler(100))
        def fit(_):
            logging.warning("tried: %s", is_retry := os.path.exists("tried"))
            open("tried", "w").close()
            assert is_retry
        lv.with_flags(retries=1).map_sync(fit, [1])
        assert [each.getMessage() for each in handler.buffer] == ["tried: False", "tried: True"]
    """,
    "an assigned cached property reaches new workers": """
        lab.TELESCOPE.gain = 5
        assert parallelz.map(lab.gain, [0], context="spawn", progress=False) == [5]
    """,
    "only lasting maps bring large new values": """
        lab.STEPS, lab.TABLE[0] = 5, 7
        assert one(lab.first) == one(lab.first, save_as="edited") == (5, 7)
        lab.ARCHIVE.append(bytes(3_000_000))
        result = lv.map_async(lab.scaled, [1])
        assert result.get() == [5]
        with rc.cluster.connect_client_sync() as other:
            assert other.resubmit(result.msg_ids).get() == [5]
        with warns("changed lab.ARCHIVE, but .* too large"):
            assert one(lab.archived) == (5, 0)
        assert one(lab.archived, save_as="grown") == (5, 1)
        lab.ARCHIVE[:] = [0]
        assert one(lab.archived) == (5, 1)
    """,
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_program_that_maps_through_a_view(name, tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))
    (tmp_path / "lab.py").write_text(LAB)
    (tmp_path / "main.py").write_text(HEAD + textwrap.dedent(PROGRAMS[name]))
    subprocess.run([sys.executable, "main.py"], cwd=tmp_path, check=True)
