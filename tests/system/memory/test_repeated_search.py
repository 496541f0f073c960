"""A repeated search finds what a search of all objects finds, whatever the collector does."""

import gc
import sqlite3
import sys
import weakref

import pytest

from parallelz.system.memory import heap
from parallelz.system.memory.heap import RepeatedSearch, tracked_instances


class Wanted:
    pass


class Slotted:
    __slots__ = ("value",)


KINDS = frozenset([Wanted])


def ids(objects):
    return sorted(map(id, objects))


@pytest.fixture
def full_searches(monkeypatch):
    """Has an entry for each search of all generations. Only the test itself collects."""

    def search(kinds, *ages):
        found.extend([] if ages else [kinds])
        return tracked_instances(kinds, *ages)

    found, was_enabled = [], gc.isenabled()
    monkeypatch.setattr(heap, "tracked_instances", search)
    gc.disable()
    yield found
    gc.unfreeze()
    if was_enabled:
        gc.enable()


CHANGES = {
    "nothing": bool,
    "youngest": lambda: gc.collect(0),
    "younger": lambda: gc.collect(1),
    "freeze": gc.freeze,
    "unfreeze": lambda: (gc.freeze(), gc.unfreeze()),
}


@pytest.mark.usefixtures("full_searches")
@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_objects_from_before_and_after_a_change_are_found(change):
    search, objects = RepeatedSearch(), []
    for _ in range(3):
        objects.append(Wanted())
        change()
        objects.append(type("Derived", (Wanted,), {})())
        assert ids(search.find(KINDS)) == ids(objects)


def test_only_the_first_search_and_new_kinds_read_old_objects(full_searches):
    search, old = RepeatedSearch(), [Wanted(), sqlite3.connect(":memory:")]
    gc.collect(1)
    assert search.find(KINDS) == search.find(KINDS) == old[:1]
    assert len(full_searches) == 1
    assert old[1] in search.find(KINDS | {sqlite3.Connection})
    assert len(full_searches) == 2
    old[1].close()


def test_an_old_connection_of_sqlite_is_remembered():
    connection = sqlite3.connect(":memory:")
    count, reference = sys.getrefcount(connection), heap._weak_reference(connection)
    assert reference() is connection
    assert sys.getrefcount(connection) == count
    connection.close()


@pytest.mark.usefixtures("full_searches")
def test_an_old_object_without_weak_references_is_found_again():
    search, old, kinds = RepeatedSearch(), Slotted(), frozenset([Slotted])
    gc.collect(1)
    assert search.find(kinds) == search.find(kinds) == [old]


def test_a_search_keeps_nothing_alive():
    search, wanted = RepeatedSearch(), Wanted()
    reference = weakref.ref(wanted)
    search.find(KINDS)
    del wanted
    assert reference() is None
    assert search.find(KINDS) == []
