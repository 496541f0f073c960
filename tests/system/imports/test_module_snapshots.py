"""A snapshot costs time in proportion to a module's data, and still notices each edit."""

import importlib
import sys
import weakref
from textwrap import dedent

import pytest

from parallelz.system.imports import checksums, places, snapshots


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that writes a module, and imports it."""
    monkeypatch.syspath_prepend(tmp_path)
    limit = sys.getrecursionlimit()

    def load(name, text=""):
        (tmp_path / f"{name}.py").write_text(dedent(text))
        importlib.invalidate_caches()
        return importlib.import_module(name)

    yield load
    sys.setrecursionlimit(limit)
    for name in [name for name in sys.modules if name.startswith("own_")]:
        del sys.modules[name]


def changes_of(*names):
    compared = [snapshots.snapshot_of(name) for name in names]
    return snapshots.changes_in(compared, snapshots.altered_ids(compared))


@pytest.mark.slow
@pytest.mark.parametrize(
    "agent", ["Agent(world)", "dict(world=world, log=[])", "collections.UserDict(world=world)"]
)
def test_linked_objects_are_not_read_again_for_each_one(load, monkeypatch, agent):
    text = f"""
        import collections
        class Agent:
            def __init__(self, world): self.world, self.log = world, []
        world = [[] for _ in range(3)]
        for row in world: row += [{agent} for _ in range(900)]
    """
    sizes = []
    write = checksums.Checksum.write
    monkeypatch.setattr(
        checksums.Checksum, "write", lambda it, data: sizes.append(len(data)) or write(it, data)
    )
    module = load("own_town", text)
    assert sum(sizes) < 1000 * 2700
    assert changes_of("own_town") == []
    last = module.world[2][-1]
    (vars(last) if agent.startswith("Agent") else last)["log"] = [1]
    assert changes_of("own_town")


@pytest.mark.slow
@pytest.mark.parametrize("limit", [1000, 1_000_000])
@pytest.mark.parametrize("link", ["Link(chain)", "[chain]", "{0: chain}"])
def test_a_long_chain_is_read_to_its_end(load, link, limit):
    text = f"""
        import sys
        sys.setrecursionlimit({limit})
        class Link:
            def __init__(self, rest): self.rest = rest
        def made():
            chain = end = []
            for _ in range(20_000): chain = {link}
            sys.modules[__name__ + "_end"] = end
            return chain
        chain = made()
    """
    load("own_river", text)
    end = sys.modules.pop("own_river_end")
    assert changes_of("own_river") == []
    end.append(1)
    assert changes_of("own_river")


def test_an_edit_deep_in_a_long_list_is_seen(load):
    text = """
        class Part: pass
        stars = [Part() for _ in range(1500)]
        for star in stars: star.orbit = Part()
    """
    load("own_sky", text).stars[700].orbit.period = 2
    assert [change.label for change in changes_of("own_sky")] == ["own_sky.stars"]


@pytest.mark.parametrize(
    ("keep", "drop"),
    [
        ("it.value = rows", "it.value = None"),
        ("it.value = {'all': (rows,)}", "it.value = None"),
        ("it.rows += rows", "it.rows.clear()"),
        ("it.table.update((k, rows[k::500]) for k in range(500))", "it.table.clear()"),
    ],
)
def test_data_that_the_program_drops_after_an_import_is_freed(load, keep, drop):
    it = load("own_survey", "class Row: pass\nvalue, rows, table = None, [], {}")
    names = {"it": it, "rows": [it.Row() for _ in range(20_000)]}
    row = weakref.ref(names["rows"][0])
    exec(keep, names)
    del names["rows"]
    load("own_charts")
    before = [k for k in snapshots.snapshot_of("own_charts").before if k.module == "own_survey"]
    assert before
    assert all(change.value is not snapshots.Gone for change in before)
    exec(drop, names)
    assert row() is None


def test_a_package_needs_no_patch_for_what_it_does_to_its_own_modules(load, tmp_path):
    (package := tmp_path / "own_table").mkdir()
    (package / "core.py").write_text("masses = {}")
    (package / "__init__.py").write_text("from . import core\ncore.masses['H'] = 1")
    load("own_user", "import own_table\nown_table.core.masses['He'] = 4")
    by_package = {k.place[1]: k.is_by_package for k in changes_of("own_table.core")}
    assert by_package == {"H": True, "He": False, "": False}


def test_a_function_is_compared_with_its_state_at_the_import(load):
    module = load("own_steps", "def step(dt=1): pass\ndef stop(): pass\ndef rest(): pass")
    user = load("own_user", "from own_steps import rest")
    late = load("own_late", "def step(dt=1): pass\ndef stop(): pass")
    for each in (module, late):
        each.step.__defaults__, each.stop.terminal = (2,), True
    for name in ("own_steps", "own_late"):
        found = {each.label: (each.old, each.value) for each in changes_of(name)}
        assert found.pop(f"{name}.step.__defaults__") == ((1,), (2,))
        assert [*found] == [f"{name}.stop.terminal"]
    assert snapshots.node_of(user.rest).path[0] == "own_steps"


def test_an_old_value_is_found_without_reading_the_rest_of_its_table(load, monkeypatch):
    module = load(
        "own_units", "TABLE = {'long': [*range(2000)], 'm': 1}\nROWS = [TABLE['long']]"
    )
    table, rows = snapshots.node_of(module.TABLE), snapshots.node_of(module.ROWS)
    assert rows.at_import(places.ALL) == (module.TABLE["long"],)
    monkeypatch.delattr(snapshots, "_converted")
    assert table.at_import((places.ITEM, "long")) is module.TABLE["long"]
    assert table.at_import((places.ITEM, "m")) == 1
    assert table.at_import((places.ITEM, "foot")) is places.Absent
    assert table.at_import(places.ALL) == ("long", "m")
