"""What initializers and persistent values set belongs to the client or pool that made it."""

from __future__ import annotations

import contextlib
import importlib
import subprocess
import sys

import pytest

from parallelz.warning_categories import CorrectnessWarning

pytestmark = pytest.mark.process

SCRIPT = """
import decimal, os, sqlite3, weakref

conn = lazy = None
count, options, memo = 0, {}, {}

class Model:
    size = None

    def load(self, size):
        self.loaded = Model.size = size

model = Model()

def set_up(size):
    global conn, count
    conn, count = sqlite3.connect(":memory:"), 0
    conn.execute(f"CREATE TABLE t AS SELECT {size}")
    options["size"] = decimal.getcontext().prec = size
    os.environ["SIZE_OF_MODEL"] = str(size)
    model.load(size)

def sizes(_=None):
    return {
        conn and conn.execute("SELECT * FROM t").fetchone()[0],
        options.get("size"),
        getattr(model, "loaded", None),
        Model.size,
        int(os.environ.get("SIZE_OF_MODEL", 0)) or None,
        None if decimal.getcontext().prec == 28 else decimal.getcontext().prec,
    }

def derived():
    global lazy, count
    lazy, count = lazy or options["size"], count + 1
    return lazy, memo.setdefault("size", options["size"]), count

def price():
    return tariff

def hold(path):
    global held
    held = Model()
    weakref.finalize(held, path.touch)

def nested():
    import parallelz
    with parallelz.Client() as rc:
        rc[:].apply_sync(int)
    return sizes()
"""

MODULE = """
rate, state = 0, {}

def set_rate(value):
    global rate
    rate = state["rate"] = value

def load_plugin():
    import plugin_of_pools
    set_rate(state["plugin"])

def rates():
    return rate, state.get("rate")
"""


@pytest.fixture
def main():
    """Return ``__main__``, with the functions and variables of a script."""
    module = sys.modules["__main__"]
    before = dict(vars(module))
    exec(SCRIPT, vars(module))
    yield module
    vars(module).clear()
    vars(module).update(before)


@pytest.fixture
def connect(cluster):
    """Return a function that makes new clients of the shared cluster."""
    cluster.clear()
    with contextlib.ExitStack() as clients:
        yield lambda: clients.enter_context(cluster.cluster.connect_client_sync())
    cluster.clear()


def test_each_pool_has_its_own_setup_and_the_client_has_neither(connect, main):
    rc = connect()
    with (
        rc.pool(initializer=main.set_up, initargs=[5]) as small,
        rc.pool(initializer=main.set_up, initargs=[50]) as large,
    ):
        for count in (1, 2):
            for pool, size in ((small, 5), (large, 50)):
                assert pool.map(main.sizes, range(4)) == [{size}] * 4
                assert [*pool.imap(main.sizes, [0]), pool.apply(main.sizes)] == [{size}] * 2
                assert pool.view.map_sync(main.sizes, [0, 1]) == [{size}] * 2
                assert list(pool.view.imap(main.sizes, [0])) == [{size}]
                assert pool.view._at(rc.ids[0]).apply_sync(main.derived) == (size, size, count)
            assert rc[:].apply_sync(main.sizes) == [{None}] * 2
        assert small.apply(main.nested) == {5}


def test_a_pool_builds_on_the_setup_of_its_client(connect, main):
    rc = connect()
    rc.add_initializer(main.set_up, 7)
    with (
        rc.pool(initializer=int) as plain,
        rc.pool(initializer=main.set_up, initargs=[9]) as own,
    ):
        rc[:].push({"tariff": 3}, persist=True, block=True)
        assert (plain.apply(main.sizes), own.apply(main.sizes)) == ({7}, {9})
        assert own.apply(main.price) == 3
        assert rc[:].apply_sync(main.sizes) == [{7}] * 2
        rc.clear()
        assert own.map(main.sizes, range(4)) == [{9}] * 4


def test_pools_do_not_share_the_variables_of_a_module(connect, tmp_path, monkeypatch):
    (tmp_path / "rates_of_pools.py").write_text(MODULE)
    plugin = "import rates_of_pools; rates_of_pools.state['plugin'] = 3"
    (tmp_path / "plugin_of_pools.py").write_text(plugin)
    monkeypatch.syspath_prepend(tmp_path)
    module, rc = importlib.import_module("rates_of_pools"), connect()
    try:
        with (
            rc.pool(initializer=module.set_rate, initargs=[1]) as one,
            rc.pool(initializer=module.set_rate, initargs=[2]) as two,
        ):
            assert [k.apply(module.rates) for k in (one, two, one)] == [(1, 1), (2, 2), (1, 1)]
        assert rc[:].apply_sync(module.rates) == [(0, None)] * 2
        for _ in range(2):
            with rc.pool(initializer=module.load_plugin) as pool:
                assert pool.apply(module.rates) == (3, 3)
    finally:
        del sys.modules["rates_of_pools"]


@pytest.mark.parametrize(
    ("name", "change"),
    [("late_call", "m.set_rate(n)"), ("late_assignment", "m.rate = m.state['rate'] = n")],
)
def test_pools_do_not_share_a_module_that_an_initializer_imports_first(
    connect, main, tmp_path, monkeypatch, name, change
):
    (tmp_path / f"{name}.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    exec(f"def use(n): import {name} as m; {change}", vars(main))
    exec(f"def rates(): import {name} as m; return m.rates()", vars(main))
    rc = connect()
    with rc.pool(initializer=main.use, initargs=[1]) as one:
        assert rc[:].apply_sync(main.rates) == [(0, None)] * 2
        with rc.pool(initializer=main.use, initargs=[2]) as two:
            assert [k.apply(main.rates) for k in (one, two, one)] == [(1, 1), (2, 2), (1, 1)]


def test_pools_do_not_share_a_key_that_an_initializer_adds_before_an_import(
    connect, main, tmp_path, monkeypatch
):
    (tmp_path / "filled_first.py").write_text(MODULE)
    (tmp_path / "imported_last.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    main.filled_first = importlib.import_module("filled_first")
    exec("def choose(): filled_first.state['size'] = 3; import imported_last", vars(main))
    exec("def chosen(): return filled_first.state.get('size')", vars(main))
    rc = connect()
    with rc.pool(initializer=main.choose) as one, rc.pool() as other:
        assert one.apply(main.chosen) == 3
        assert rc[:].apply_sync(main.chosen) == [None, None]
        assert other.apply(main.chosen) is None


def test_a_reload_of_the_same_source_keeps_what_an_initializer_has_set(
    connect, tmp_path, monkeypatch
):
    (tmp_path / "reloaded_rates.py").write_text(f"{MODULE}\nimport os\nID = os.urandom(8)")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("reloaded_rates")
    rc = connect()
    with rc.pool(initializer=module.set_rate, initargs=[3]) as pool:
        assert pool.apply(module.rates) == (3, 3)
        before = rc[:].apply_sync(lambda: module.ID)
        importlib.reload(module)
        for _ in range(2):
            assert pool.apply(module.rates) == (3, 3)
            assert rc[:].apply_sync(module.rates) == [(0, None)] * 2
        assert {*before}.isdisjoint(rc[:].apply_sync(lambda: module.ID))
    rc.add_initializer(module.set_rate, 4)
    importlib.reload(module)
    assert rc[:].apply_sync(module.rates) == [(4, 4)] * 2


IN_PLACE = """
import numpy

class Options:
    __slots__ = ("rate",)

options, weights, grid = Options(), numpy.zeros(2), numpy.zeros(4).reshape(2, 2)

def set_rate(value):
    options.rate = weights[0] = grid[1, 1] = value

def rates():
    return getattr(options, "rate", 0), weights[0], grid[1, 1]
"""


def test_pools_do_not_share_the_arrays_and_slots_of_a_module(connect, tmp_path, monkeypatch):
    pytest.importorskip("numpy")
    (tmp_path / "arrays_of_pools.py").write_text(IN_PLACE)
    monkeypatch.syspath_prepend(tmp_path)
    module, rc = importlib.import_module("arrays_of_pools"), connect()
    try:
        with (
            rc.pool(initializer=module.set_rate, initargs=[1]) as one,
            rc.pool(initializer=module.set_rate, initargs=[2]) as two,
        ):
            assert [set(k.apply(module.rates)) for k in (one, two, one)] == [{1}, {2}, {1}]
            assert rc[:].apply_sync(module.rates) == [(0, 0, 0)] * 2
    finally:
        del sys.modules["arrays_of_pools"]


def test_the_initializer_of_a_pool_is_in_the_keys_of_its_cached_results(
    connect, main, tmp_path
):
    exec(
        "def use(n): decimal.getcontext().prec = n\n"
        "def third(x): return str(decimal.Decimal(x) / 3)",
        vars(main),
    )
    rc, found = connect(), []
    for digits in (1, 2, 1):
        with rc.pool(initializer=main.use, initargs=[digits]) as pool:
            result = pool.view.map_async(main.third, [1], cache=tmp_path)
            found.append((*result.get(), result.cached_count))
    assert found == [("0.3", 0), ("0.33", 0), ("0.3", 1)]


OTHER_PROGRAM = """
import parallelz, sys
with parallelz.Client(sys.argv[1]) as rc:
    assert rc[:].apply_sync(sizes) == [{None}] * 2
    assert rc[:]["tariff"] == [1, 1]
    rc.add_initializer(set_up, 50)
    rc[:].push({"tariff": 2}, persist=True, block=True)
    rc[:].push({"shared": 3}, block=True)
    assert rc[:].apply_sync(lambda: (sizes(), price())) == [({50}, 2)] * 2
"""


def test_a_setup_outlasts_that_of_another_program(connect, main):
    rc = connect()
    rc.add_initializer(main.set_up, 5)
    rc[:].push({"tariff": 1}, persist=True, block=True)
    subprocess.run(
        [sys.executable, "-c", SCRIPT + OTHER_PROGRAM, rc.connection.origin], check=True
    )
    assert rc[:].apply_sync(main.sizes) == [{5}] * 2
    assert rc[:].pull(["tariff", "shared"], block=True) == [[1, 3]] * 2


def test_two_clients_keep_their_setups_and_share_ordinary_values(connect, main):
    first, second = connect(), connect()
    for rc, size in ((first, 5), (second, 50)):
        rc.add_initializer(main.set_up, size)
        rc[:].push({"tariff": 1}, persist=True, block=True)
    first[:].push({"tariff": 2, "only": 3, "shared": 0}, persist=True, block=True)
    first[:].push({"shared": 4}, block=True)
    for rc, size, tariff in [(first, 5, 2), (second, 50, 1)] * 2:
        assert rc[:].apply_sync(main.sizes) == [{size}] * 2
        assert rc[:].apply_sync(main.price) == [tariff] * 2
        assert rc[:].pull(["only", "shared"], block=True) == [[3, 4]] * 2


@pytest.mark.parametrize("persist", [False, True])
def test_the_setup_of_a_resubmitted_task_is_its_alone(connect, main, persist):
    earlier, rc = connect(), connect()
    earlier.add_initializer(main.set_up, 5)
    earlier[:].push({"tariff": 10}, persist=True, block=True)
    tasks = [earlier[rc.ids[0]].apply_async(f) for f in (main.price, main.sizes)]
    assert [each.get() for each in tasks] == [10, {5}]
    earlier.close()
    rc.clear()
    rc[:].push({"tariff": 30}, persist=persist, block=True)
    with pytest.warns(CorrectnessWarning, match="earlier client .* the initializer set_up"):
        assert rc.resubmit([each.msg_ids[0] for each in tasks]).get() == [10, {5}]
    assert rc[:].apply_sync(main.price) == [30, 30]
    assert rc[:].apply_sync(main.sizes) == [{None}] * 2


def test_a_new_setup_frees_those_that_have_ended(connect, main, tmp_path):
    rc = connect()
    with connect() as other:
        other.add_initializer(main.hold, tmp_path / "left")
    rc.add_initializer(main.hold, tmp_path / "connected")
    with rc.pool(initializer=main.hold, initargs=[tmp_path / "open"]):
        rc.pool(initializer=main.hold, initargs=[tmp_path / "closed"]).terminate()
        connect().add_initializer(int)
        rc.pool(initializer=int).terminate()
        assert {each.name for each in tmp_path.iterdir()} == {"left", "closed"}


@pytest.mark.parametrize("engine_count", [1, 2])
def test_the_initializer_of_joblib_runs_for_its_jobs_alone(connect, main, engine_count):
    joblib = pytest.importorskip("joblib")
    rc, jobs = connect(), [joblib.delayed(main.sizes)()] * 3
    rc.load_balanced_view(rc.ids[:engine_count]).register_joblib_backend("with setups")
    with joblib.parallel_config("with setups", initializer=main.set_up, initargs=[5]):
        reused = joblib.Parallel(2)
        assert reused(jobs) == [{5}] * 3
        assert joblib.Parallel(2, initializer=main.set_up, initargs=[6])(jobs) == [{6}] * 3
        assert reused(jobs) == [{5}] * 3
    with pytest.raises(ZeroDivisionError):
        joblib.Parallel(2, "with setups", initializer=divmod, initargs=[1, 0])(jobs)
    assert joblib.Parallel(2, "with setups")(jobs) == [{None}] * 3
    assert not rc.connection.initializers.open_pools
