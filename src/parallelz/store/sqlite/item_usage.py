"""Finds out which parts of the `item_files` are in use, and frees the others."""

from __future__ import annotations

import contextlib

import msgspec
from msgspec.structs import astuple

from parallelz.errors import SerializationError
from parallelz.store.record import FiledItem
from parallelz.store.sqlite.item_files import Extent, ItemFiles
from parallelz.store.sqlite.tables import SqliteTables
from parallelz.store.tables import Tables

decode_extent = msgspec.msgpack.Decoder(Extent).decode

_EXTENTS = "SELECT extent FROM journal WHERE extent IS NOT NULL"
_ITEMS = "SELECT msg_id, part, start, size FROM payloads WHERE file = ? ORDER BY start"
_PUT_ITEM = "INSERT INTO payloads (msg_id, part, file, start, size) VALUES (?, ?, ?, ?, ?)"


def journal_bytes(tables: Tables) -> int:
    """Return the bytes in item files that belong to journal entries, and to no row yet."""
    return sum(sum(extent.sizes) for extent in _extents(tables))


def used_bytes(tables: Tables) -> int:
    """Return the bytes in item files that the rows of tasks still refer to."""
    return tables.number("SELECT sum(used_bytes) FROM item_files")


def remove_unused(tables: Tables, files: ItemFiles) -> None:
    """Remove the files that nothing refers to.

    Call this in a writing transaction that has changed nothing: it is too late for a rollback
    afterwards, and no other recorder can begin a file meanwhile.
    """
    files.remove(files.numbers() - _awaited(tables) - _used(tables).keys())


def sparsest(tables: Tables, files: ItemFiles, unused_bytes_max: int) -> int | None:
    """Return the number of the item file to remove next, or None if all should stay.

    That is a file that no task uses, or else the one with the smallest share in use.

    Parameters
    ----------
    unused_bytes_max
        Files that are partly used stay while their other parts take no more than this.
    """
    used, numbers = _used(tables), files.numbers() - _awaited(tables)
    if unused := numbers - used.keys():
        return min(unused)
    partly = {at: size for at in numbers if (size := files.size(at)) > used[at]}
    if sum(size - used[at] for at, size in partly.items()) <= unused_bytes_max:
        return None
    return min(partly, key=lambda at: used[at] / partly[at])


def move_items(tables: SqliteTables, files: ItemFiles, number: int, file_bytes: int) -> None:
    """Copy the items that tasks still use from the file `number` to the latest file.

    Their rows then refer to the copies, so that the old file can be removed. A new file is
    begun if the latest has reached `file_bytes`.
    """
    files.retire(number)
    found: dict[tuple[str, int], bytes] = {}
    for task_id, part, start, size in tables.execute(_ITEMS, number).fetchall():
        with contextlib.suppress(SerializationError):  # it stays missing
            found[task_id, part] = files.read(FiledItem(number, start, size))
    if found:
        moved = files.append([*found.values()], file_bytes, syncs=True).items()
        tables.put_each("DELETE FROM payloads WHERE msg_id = ? AND part = ?", [*found])
        rows = [(*key, *astuple(item)) for key, item in zip(found, moved, strict=True)]
        tables.put_payloads(_PUT_ITEM, rows)


def _used(tables: Tables) -> dict[int, int]:
    """Return how many bytes of each item file are still in use, by the file's number."""
    return dict(tables.execute("SELECT file, used_bytes FROM item_files").fetchall())


def _awaited(tables: Tables) -> set[int]:
    """Return the numbers of the item files that entries of the journal refer to.

    They must not be removed, although no row of a task points to them.
    """
    return {extent.file for extent in _extents(tables)}


def _extents(tables: Tables) -> list[Extent]:
    return [decode_extent(each) for (each,) in tables.execute(_EXTENTS)]
