"""The digest of a function's data shows what a task has changed, but not what it has read."""

import sqlite3
from collections import defaultdict
from contextlib import closing
from functools import cached_property, partial

import networkx as nx
import numpy as np
import pandas as pd
import pytest
from scipy.interpolate import LinearNDInterpolator
from scipy.sparse import csr_array

from parallelz.serialize import payload
from parallelz.serialize.by_value.digests import UNREAD
from parallelz.serialize.map_data import first_task


def is_changed_by(task, value):
    pickled = payload.dump(partial(print, value))
    function = payload.load(*pickled)
    before = first_task.state_of(function, pickled.nbytes)
    assert before != UNREAD
    task(function.args[0])
    return first_task.state_of(function, pickled.nbytes) != before


def graph():
    return nx.path_graph(9)


def table():
    days = pd.date_range("2020", periods=4)
    return pd.DataFrame({"shop": [*"aabb"], "day": days, "sold": np.arange(4.0)})


def interpolator():
    return LinearNDInterpolator([(0, 0), (0, 1), (1, 0), (1, 1)], [1, 2, 3, 4])


def sparse():
    return csr_array(([1.0, 2.0], [0, 1], [0, 1, 2]))


class Spectrum(np.ndarray):
    def __reduce__(self):
        return super().__reduce__()


class Tags(set):
    def __reduce__(self):
        return Tags, ([*self],)


class Lazy:
    @cached_property
    def total(self):
        return 1


@pytest.mark.parametrize(
    ("make", "task"),
    [
        (graph, lambda k: (k.degree[1], k.edges, k[2], k.subgraph([1, 2]))),
        (table, lambda k: (k.iloc[3], k[k.sold > 1], k.groupby("shop").sold.sum(), repr(k))),
        (lambda: table().set_index(["shop", "day"]), lambda k: k.loc["a"]),
        (Lazy, lambda k: k.total),
        (interpolator, lambda k: (k(0.5, 0.5), k.tri.vertex_neighbor_vertices)),
        (sparse, lambda k: (k.max(), k[0, 0], k @ k)),
    ],
)
def test_reading_is_no_change(make, task):
    assert not is_changed_by(task, make())


@pytest.mark.parametrize(
    ("make", "task"),
    [
        (graph, lambda k: nx.set_node_attributes(k, 1, "mark")),
        (table, lambda k: k.replace(2.0, 5.0, inplace=True)),
        (interpolator, lambda k: k.tri.points.fill(2)),
        (sparse, lambda k: k.setdiag(5)),
        (Lazy, lambda k: setattr(k, "limit", 1)),
        (lambda: np.zeros(3).view(Spectrum), lambda k: k.fill(1)),
        (Tags, lambda k: k.add(1)),
        (lambda: defaultdict(int), lambda k: k["new"]),
        (lambda: np.zeros((500, 500)), lambda k: np.fill_diagonal(k, 1)),
        (lambda: iter([1, 2]), next),
    ],
)
def test_a_change_is_seen(make, task):
    assert is_changed_by(task, make())


class Lexicon(dict):
    def __init__(self, database):
        self.database, self.notes = database, []

    def __getstate__(self):
        self.database.close()


def test_the_hooks_of_the_user_do_not_run(monkeypatch):
    monkeypatch.setattr(first_task, "is_own", __name__.__eq__)
    with closing(sqlite3.connect(":memory:")) as database:
        lexicon = Lexicon(database)
        state = partial(first_task.state_of, partial(print, lexicon), 1000)
        states = [state(), state()]
        lexicon.notes.append(1)
        states.append(state())
        lexicon["word"] = 1
        states.append(state())
        assert [*map(states.index, states)] == [0, 0, 2, 3]
        assert database.execute("select 1").fetchone() == (1,)


@pytest.mark.parametrize("kind", ["read-only", "memmap", "not in the pickle"])
def test_some_large_arrays_are_not_read(kind, tmp_path):
    whole = np.zeros(200_000)
    if kind == "memmap":
        whole = np.memmap(tmp_path / "array", float, "w+", 0, whole.shape)
    array = whole.view()
    array.flags.writeable = kind != "read-only"
    nbytes = 1000 if kind == "not in the pickle" else 2 * array.nbytes
    function = partial(print, [array])
    before = first_task.state_of(function, nbytes)
    whole[0] = 1
    assert first_task.state_of(function, nbytes) == before != UNREAD
