"""Data in the arguments of a map: who pickles it how often, and what ``copy=False`` changes."""

import collections
import contextlib
import functools
import io
import multiprocessing
import os
import random
import subprocess
import sys
import threading
import time
from types import SimpleNamespace

import numpy as np
import pytest

import parallelz
from parallelz.parallel_map.bare.choice import SWITCH_VARIABLE
from parallelz.serialize.map_data import copy_time

pytestmark = pytest.mark.process
needs_forks = pytest.mark.linux(reason="only Linux forks")

quiet_map = functools.partial(parallelz.map, n=2, progress=False)
NUMBERS = range(12)


@pytest.fixture(
    params=[*(pytest.param(k, marks=needs_forks) for k in ("forks", "cluster")), "block"]
)
def anywhere(request, monkeypatch):
    if request.param != "block":
        monkeypatch.setenv(SWITCH_VARIABLE, "1" * (request.param == "cluster"))
        yield
    else:
        with parallelz.using(n=2):
            yield


def in_a_script(test):
    """Run a test in a new program: here, the threads of earlier tests may prevent forks."""

    @functools.wraps(test)
    def run():
        subprocess.run([sys.executable, __file__, test.__name__], check=True)

    return needs_forks(run)


def new_mesh():
    """Return a large object that counts its pickles, and whose copies have different marks."""

    class Mesh:
        def __getstate__(self):
            self.pickle_count += 1
            return self.cells

        def __setstate__(self, cells):
            self.cells, self.mark, self.pickle_count = cells, os.urandom(8), 0

        def look(self, k):
            return self.cells[k][0], self.mark

        def shrink(self, _):
            self.cells.pop()
            return len(self.cells)

    mesh = Mesh()
    mesh.__setstate__([[k] for k in range(1000)])
    return mesh


@pytest.mark.linux(reason="only Linux shows the mappings")
@pytest.mark.usefixtures("back_end")
def test_workers_map_the_arrays_of_a_partial_from_one_place():
    def add(ones, twos, k):
        ones[0] += twos[k]
        with open("/proc/self/maps") as maps:
            rows = [line.split() for line in maps]
        *_, row = (each for each in rows if int(each[0].split("-")[0], 16) <= ones.ctypes.data)
        return ones[0], int(row[4])

    length = 300_000
    work = functools.partial(add, np.ones(length), np.full(length, 2.0))
    with parallelz.Cluster(n=2, store="none") as rc, parallelz.using(rc):
        rc.add_initializer(len, np.zeros(length))
        ((total, inode),) = {*quiet_map(work, NUMBERS, chunksize=1, seed=1)}
    assert total == 3
    assert inode


@pytest.mark.parametrize(("length", "copy"), [(1e4, True), (1e4, False), (1e5, True)])
def test_items_with_shared_values_can_be_resubmitted_later(tmp_path, length, copy):
    mesh, rows = new_mesh(), [np.arange(length), np.arange(length)]
    items = [(mesh, rows[k % 2], k) for k in NUMBERS]

    def add(item):
        mesh, row, k = item
        return mesh.cells[k][0] + row[k]

    with parallelz.Cluster(n=1, profile_dir=tmp_path) as rc, parallelz.using(rc):
        quiet_map(add, items, n=1, chunksize=1, copy=copy)
        ids = rc.hub_history()
    with parallelz.Cluster(n=1, profile_dir=tmp_path) as rc:
        assert rc.resubmit(ids).get() == [2 * k for k in NUMBERS]


@pytest.mark.usefixtures("anywhere")
def test_a_shared_object_is_pickled_a_few_times_but_each_task_has_its_own(tmp_path):
    def shrink(mesh, pair, row):
        return mesh is pair.mesh is row["mesh"], mesh.shrink(0), pair.k, row["k"]

    pair = collections.namedtuple("Pair", "mesh k")
    for options in ({}, {"seed": 1, "cache": tmp_path}):
        mesh, numbers = new_mesh(), range(40)
        rows = [pair(mesh, k) for k in numbers], [{"k": k, "mesh": mesh} for k in numbers]
        got = quiet_map(shrink, [mesh] * 40, *rows, **options)
        assert got == [(True, 999, k, k) for k in numbers]
        assert mesh.pickle_count < 12
    assert quiet_map(type(mesh).shrink, [mesh] * 4, range(4), chunksize=2) == [999, 998] * 2


@pytest.mark.usefixtures("anywhere")
@pytest.mark.parametrize("copy", [True, False])
def test_references_into_a_shared_object_stay(copy):
    def has(mesh, cell):
        return any(each is cell for each in mesh.cells)

    mesh, expected = new_mesh(), [False, True, False, False]
    cells = [[0], mesh.cells[1], [2], [3]]
    assert quiet_map(has, [mesh] * 4, cells, copy=copy) == expected
    assert quiet_map(functools.partial(has, mesh), cells, copy=copy) == expected
    assert all(quiet_map(lambda a, b: a.cells is b, [mesh] * 4, [mesh.cells] * 4, copy=copy))


@pytest.mark.usefixtures("anywhere")
def test_without_copies_a_worker_loads_the_data_once():
    mesh = new_mesh()
    for arguments in (
        (mesh.look, NUMBERS),
        (lambda row: row[0].look(row[1]), [(mesh, k) for k in NUMBERS]),
        (lambda job: job.mesh.look(job.k), [SimpleNamespace(mesh=mesh, k=k) for k in NUMBERS]),
        (functools.partial(lambda mesh, cell: mesh.look(cell[0]), mesh), mesh.cells[:12]),
    ):
        lazy = parallelz.imap(*arguments, n=2, copy=False, progress=False, seed=1, chunksize=5)
        for got in ([*lazy], quiet_map(*arguments, copy=False)):
            values, marks = zip(*got, strict=True)
            assert values == (*NUMBERS,)
            assert len(set(marks)) <= 2


@pytest.mark.usefixtures("anywhere")
def test_a_broken_promise_reaches_no_later_map(tmp_path):
    mesh = new_mesh()
    for number, arguments in enumerate([(mesh.shrink,), (type(mesh).shrink, [mesh] * 12)]):
        run = functools.partial(quiet_map, *arguments, NUMBERS)
        spoiled = run(copy=False, cache=tmp_path / str(number))
        assert (
            min(spoiled) < max(spoiled) == max(run(copy=False)) == max(run(copy=False)) == 999
        )
        assert run(cache=tmp_path / str(number)) == [999] * 12


@pytest.mark.usefixtures("anywhere")
def test_seeds_cached_results_and_errors_do_not_depend_on_copies(tmp_path):
    def draw(frame, k):
        return frame[0] + random.random() + 1 / (k - 5), os.urandom(8)

    frames = [np.ones(1000)] * 6
    run = functools.partial(quiet_map, draw, frames, strict=False, seed=1)
    first = run(range(2), cache=tmp_path)
    resumed = run(range(5), cache=tmp_path, copy=False)
    assert resumed[:2] == first
    assert run(range(5), cache=tmp_path, copy=False) == resumed
    assert [k for k, _ in run(range(5), chunksize=2)] == [k for k, _ in resumed]
    with pytest.raises(ZeroDivisionError, match=r"item 5: <ndarray \(1000,\)>, 5"):
        quiet_map(draw, frames, range(6), copy=False)


@in_a_script
@pytest.mark.usefixtures("back_end")
def test_forks_copy_large_items_themselves_but_share_shared_memory():
    def work(mesh, window, slot):
        window += 1
        slot[0] = mesh.shrink(0)
        return window[0]

    meshes, signal = [new_mesh() for _ in NUMBERS], np.zeros(2000)
    slots = np.frombuffer(multiprocessing.RawArray("d", 12)).reshape(12, 1)
    assert quiet_map(work, meshes, [signal[k:] for k in NUMBERS], slots) == [1] * 12
    assert (slots == 999).all()
    assert sum(each.pickle_count > 0 for each in meshes) <= 2


@in_a_script
@pytest.mark.usefixtures("back_end")
def test_forks_accept_what_cannot_be_pickled_only_without_copies():
    rows = [[np.ones(1000), None] for _ in range(4)]
    rows[1][1] = threading.local()
    count = functools.partial(lambda _, row: len(row), threading.local())
    assert quiet_map(count, rows, copy=False) == [2] * 4
    with pytest.raises(parallelz.SerializationError, match=r"(?i)item 1\b"):
        quiet_map(len, rows)


@pytest.mark.usefixtures("anywhere")
@pytest.mark.parametrize("copy", [True, False])
def test_a_shared_generator_gets_a_warning_and_then_an_error(copy):
    with (
        pytest.warns(parallelz.CorrectnessWarning, match="same random generator"),
        pytest.raises(parallelz.UnsafeMap, match="same random generator"),
    ):
        quiet_map(lambda rng: rng.random(), [random.Random(1)] * 4, copy=copy)


@in_a_script
def test_slow_copies_are_named_once():
    class Slow:
        def __reduce__(self):
            return list, (map(time.sleep, [0.2]),)

    copy_time.LOST_S_MAX = 0.3
    with contextlib.redirect_stderr(io.StringIO()) as said:
        quiet_map(functools.partial(lambda _, k: k, Slow()), NUMBERS)
    assert said.getvalue().count("pass copy=False") == 1


if __name__ == "__main__":
    globals()[sys.argv[1]].__wrapped__()


def test_without_copies_an_item_that_cannot_travel_is_named():
    mesh = new_mesh()
    jobs = [SimpleNamespace(mesh=mesh, k=k) for k in (0, threading.Lock(), 2)]
    with pytest.raises(parallelz.SerializationError, match="item 1"):
        quiet_map(id, jobs, copy=False, context="spawn")
