"""On engines, equal arrays stay apart, and the cache and libraries see what the loop sees."""

import contextlib
import importlib
import sqlite3
import sys
from functools import partial

import numpy as np
import pytest

import parallelz

pytestmark = pytest.mark.process

LARGE = 150_000  # numbers of 8 bytes, so over 1 MiB


@pytest.fixture
def run(rc):
    with parallelz.using(rc):
        yield partial(parallelz.map, progress=False)


@pytest.mark.parametrize(
    "lengths",
    [[LARGE, LARGE], [LARGE, LARGE, LARGE], [10_000] * 64, [90_000, 90_000, 180_000]],
    ids=["two", "three", "many small ones", "two and their sum"],
)
def test_equal_arrays_stay_apart(run, lengths):
    class Solver:
        def __init__(self):
            self.fields = [np.zeros(length) for length in lengths]

        def step(self, start):
            for number, field in enumerate(self.fields):
                field += start + number
            return [(len(field), field.max()) for field in self.fields]

    solver, expected = Solver(), [Solver().step(start) for start in (1, 2, 3)]
    assert run(solver.step, [1, 2, 3]) == expected
    assert run(Solver.step, [solver] * 3, [1, 2, 3]) == expected


@pytest.mark.parametrize("journal", ["delete", "wal"])
def test_the_cache_notices_an_edit_of_the_database_of_a_module(
    rc, run, tmp_path, monkeypatch, journal
):
    name, path = f"prices_{journal}", tmp_path / "prices.db"
    (tmp_path / f"{name}.py").write_text(
        "import os, sqlite3\n"
        f"database = sqlite3.connect({str(path)!r})\n"
        "def cost(count):\n"
        "    [[price]] = database.execute('select price from item')\n"
        "    return count * price, os.urandom(8)\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    with contextlib.ExitStack() as stack:
        editor = stack.enter_context(contextlib.closing(sqlite3.connect(path)))
        editor.executescript("create table item (price); insert into item values (2)")
        editor.executescript(f"pragma journal_mode={journal}")
        module = importlib.import_module(name)
        stack.callback(sys.modules.pop, name)
        stack.callback(module.database.close)
        rc[:].apply_sync(module.cost, 0)  # under root, a new reader touches the log
        costs = partial(run, module.cost, [10], cache=tmp_path / "cache")

        first = costs()
        assert costs() == first
        editor.executescript("update item set price = 3")
        assert (first[0][0], costs()[0][0]) == (20, 30)


def test_the_configuration_of_scikit_learn_reaches_tasks(run):
    sklearn = pytest.importorskip("sklearn")

    def output(_):
        import sklearn

        return sklearn.get_config()["transform_output"]

    with sklearn.config_context(transform_output="pandas"):
        assert run(output, [0]) == ["pandas"]
    assert run(output, [0]) == ["default"]
