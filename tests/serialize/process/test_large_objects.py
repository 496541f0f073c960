"""A large object is sent once and held once, however the tasks of a map reach it."""

import collections
import contextlib
import dataclasses
import functools
import importlib
import os
import sys
from types import SimpleNamespace

import numpy as np
import psutil
import pytest

import parallelz
from parallelz.client.wire.outgoing import definitions
from parallelz.serialize.map_data import repeats

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="only Linux shows the mappings")]

quiet_map = functools.partial(parallelz.map, progress=False)
LENGTH = 300_000
NUMBERS = range(12)


@pytest.fixture
def block(rc):
    with parallelz.using(rc):
        yield


@pytest.fixture
def sent_sizes(monkeypatch):
    """Return a list that gets the size of each definition that a client sends."""
    sizes, defining = [], definitions._defining

    def noting(definition):
        sizes.append(definition.payload.nbytes)
        return defining(definition)

    monkeypatch.setattr(definitions, "_defining", noting)
    return sizes


def new_probe():
    """Return a task that writes to an array, and tells which memory the array shows."""

    def probe(array, k):
        array[0] += 1
        with open("/proc/self/maps") as maps:
            rows = [line.split() for line in maps]
        *_, row = (k for k in rows if int(k[0].split("-")[0], 16) <= array.ctypes.data)
        start = int(row[2], 16) + array.ctypes.data - int(row[0].split("-")[0], 16)
        return array[0] + array[k + 1] - k, int(row[4]), start

    return probe


def only_inode(results):
    """Check that each task has had a fresh copy of the same memory; return its file."""
    ((total, inode, _),) = {*results}
    assert total == 2
    assert inode
    return inode


def new_record_classes():
    @dataclasses.dataclass(frozen=True)
    class Frozen:
        table: object
        k: int

    @dataclasses.dataclass(frozen=True, slots=True)
    class FrozenSlots:
        table: object
        k: int

    class Slots:
        __slots__ = ("k", "table", "unset")

        def __init__(self, table, k):
            self.table, self.k = table, k

    return [Frozen, FrozenSlots, Slots, SimpleNamespace, collections.namedtuple("T", "table k")]


@pytest.fixture(params=["forks", "block"])
def anywhere(request, rc):
    with parallelz.using(rc) if request.param == "block" else contextlib.nullcontext():
        yield


@pytest.fixture
def mapped(tmp_path):
    np.save(tmp_path / "table.npy", np.arange(float(LENGTH)))
    return np.load(tmp_path / "table.npy", mmap_mode="r")


# -- in the items --------------------------------------------------------------------------


@pytest.mark.usefixtures("anywhere")
def test_objects_of_any_record_class_share_their_table():
    table, probe = np.arange(float(LENGTH)), new_probe()
    items = [
        ({"star": kind(table=table, k=k)}, kind)
        for kind in new_record_classes()
        for k in (1, 2)
    ]

    def look(item):
        star, kind = item[0]["star"], item[1]
        assert type(star) is kind
        assert not hasattr(star, "unset")
        return probe(star.table, star.k)

    only_inode(quiet_map(look, items, n=2))
    assert table[0] == 0


@pytest.mark.usefixtures("block")
def test_partials_as_items_share_their_table():
    table = np.arange(float(LENGTH))
    jobs = [functools.partial(new_probe(), table, k=k) for k in NUMBERS]
    only_inode(quiet_map(lambda job: job(), jobs))


@pytest.mark.usefixtures("anywhere")
def test_a_shared_table_and_its_holder_keep_their_identities():
    table = np.zeros(LENGTH)
    stars = [SimpleNamespace(table=table) for _ in NUMBERS]

    def compare(star, group, table):
        return star is group[0] and star.table is table

    assert all(quiet_map(compare, stars, [[k] for k in stars], [table] * len(stars), n=2))


@pytest.mark.usefixtures("anywhere")
def test_a_shared_object_may_list_the_items():
    survey, probe = SimpleNamespace(table=np.arange(float(LENGTH))), new_probe()
    survey.stars = [SimpleNamespace(survey=survey, k=k) for k in NUMBERS]

    def look(star):
        assert star.survey.stars[star.k] is star
        return probe(star.survey.table, star.k)

    only_inode(quiet_map(look, survey.stars, n=2))


@pytest.mark.usefixtures("block")
def test_imap_shares_a_table_until_the_loop_changes_it(sent_sizes):
    table, seen = np.zeros(LENGTH), []

    def add(star):
        star.table[1] += 1
        return star.table[0] + star.table[1]

    stars = [SimpleNamespace(table=table, k=k) for k in range(100)]
    for total in parallelz.imap(add, iter(stars), progress=False):
        seen.append(total)
        table[0] = len(seen) >= 50
    assert seen[:50] == [1] * 50
    assert seen[-1] == 2
    assert 1 <= sum(sent_sizes) / table.nbytes < 3


def test_a_view_sends_what_its_arguments_hold_once_and_writable(lv):
    table, probe = np.arange(float(LENGTH)), new_probe()
    stars = [SimpleNamespace(table=table, k=k) for k in NUMBERS]
    only_inode(lv.map_sync(lambda star: probe(star.table, star.k), stars))


@pytest.mark.parametrize("how", [parallelz.map, parallelz.imap])
def test_a_map_says_when_its_items_repeat_data_that_it_cannot_share(how, monkeypatch, capfd):
    class Star:
        def __init__(self, table):
            self.table = table

        def __reduce__(self):
            return (SimpleNamespace, (), {"table": self.table})

    def run(stars):
        assert {*how(lambda star: len(star.table), stars, progress=False)} == {LENGTH}
        return capfd.readouterr().err

    monkeypatch.setattr(repeats, "BYTES_MAX", 10_000_000)
    table = np.zeros(LENGTH)
    with parallelz.using(n=1):
        assert not run([Star(table.copy()) for _ in NUMBERS])
        assert not run([SimpleNamespace(table=table) for _ in NUMBERS])
        said = run([Star(table) for _ in NUMBERS])
    assert "share 2.4 MB" in said
    assert "copy=False" in said


# -- in the function -----------------------------------------------------------------------


@pytest.mark.usefixtures("block")
@pytest.mark.parametrize("copy", [True, False])
def test_a_loop_of_maps_sends_only_the_arrays_that_have_changed(sent_sizes, copy):
    def misfit(table, guess, k, shift):
        table[0] += 1  # it must not reach the next map
        return table[1] + guess[0] + shift + k

    table = np.full(LENGTH, 1000.0 + copy)
    for step in range(5):
        table[1] = 100 * (step >= 3)
        work = functools.partial(misfit, table, np.full(5000, float(step)), shift=step)
        assert quiet_map(work, NUMBERS, copy=copy) == [table[1] + 2 * step + k for k in NUMBERS]
        assert quiet_map(functools.partial(np.take, table), [0], copy=copy) == [table[0]]
    assert round(sum(sent_sizes) / table.nbytes) == 2


@pytest.mark.usefixtures("block")
@pytest.mark.parametrize("is_mapped", [False, True])
def test_workers_keep_no_mapping_for_each_earlier_map(mapped, is_mapped):
    def count_files(_table, _step, _k):
        return os.getpid(), psutil.Process().num_fds()

    table, counts = mapped if is_mapped else np.array(mapped), collections.defaultdict(list)
    for step in range(20):
        for pid, count in quiet_map(functools.partial(count_files, table, step), range(4)):
            counts[pid].append(count)
    assert all(each[-1] - each[0] < 5 for each in counts.values())


@pytest.mark.usefixtures("block")
def test_workers_share_an_array_that_the_program_has_put_into_a_module(tmp_path, monkeypatch):
    (tmp_path / "grids_of_large.py").write_text("GRID = None\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "grids_of_large", raising=False)
    grids, probe = importlib.import_module("grids_of_large"), new_probe()
    try:
        grids.GRID = np.arange(float(LENGTH))
        ((inode, _),) = {*quiet_map(lambda k: probe(grids.GRID, k)[1:], NUMBERS)}
    finally:
        del sys.modules["grids_of_large"]
    assert inode


# -- in a mapped file ----------------------------------------------------------------------


@pytest.mark.usefixtures("anywhere")
def test_tasks_map_a_file_again_and_never_write_to_it(mapped):
    probe, inode = new_probe(), os.stat(mapped.filename).st_ino
    assert only_inode(quiet_map(functools.partial(probe, mapped), NUMBERS, n=2)) == inode
    plain = functools.partial(probe, np.asarray(mapped))
    assert only_inode(quiet_map(plain, NUMBERS, n=2)) == inode
    views = [np.asarray(mapped)[: LENGTH - k] for k in NUMBERS]
    assert only_inode(quiet_map(probe, views, NUMBERS, n=2)) == inode
    assert np.load(mapped.filename)[0] == 0


@pytest.mark.usefixtures("block")
def test_a_task_may_delete_the_mapped_file(mapped):
    def read(table, path, k):
        if not k:
            os.remove(path)
        table[0] += 1
        return table[k + 1]

    work = functools.partial(read, mapped, mapped.filename)
    assert quiet_map(work, NUMBERS, n=1) == [k + 1 for k in NUMBERS]


@pytest.mark.usefixtures("block")
def test_imap_copies_the_files_that_a_generator_writes_again(tmp_path):
    def tables():
        for k in NUMBERS:
            np.save(tmp_path / "latest.npy", np.full(LENGTH, k))
            yield np.load(tmp_path / "latest.npy", mmap_mode="r")

    assert [*parallelz.imap(np.max, tables(), progress=False)] == [*NUMBERS]


@pytest.mark.usefixtures("block")
def test_the_cache_reads_the_content_of_a_mapped_file(mapped, tmp_path):
    def stamp(table, k):
        return table[k], os.urandom(8)

    def run(table):
        return quiet_map(functools.partial(stamp, table), [1], cache=tmp_path / "cache")[0]

    np.save(tmp_path / "twin.npy", mapped)
    assert run(mapped) == run(np.load(tmp_path / "twin.npy", mmap_mode="r"))
    np.load(mapped.filename, mmap_mode="r+")[1] = -1
    assert run(mapped)[0] == -1


def test_a_cluster_that_may_get_other_hosts_gets_a_copy(rc, cluster_profile_dir, mapped):
    with parallelz.Client(profile_dir=cluster_profile_dir) as other, parallelz.using(other):
        inode = only_inode(quiet_map(functools.partial(new_probe(), mapped), NUMBERS))
    assert inode != os.stat(mapped.filename).st_ino


@pytest.mark.usefixtures("block")
def test_a_new_array_is_not_taken_for_one_that_had_its_content_before_a_change():
    def first(table, _):
        return table[0]

    changed = np.zeros(LENGTH)
    assert quiet_map(functools.partial(first, changed), range(2)) == [0, 0]
    changed[0] = 3
    assert quiet_map(functools.partial(first, np.zeros(LENGTH)), range(2)) == [0, 0]
