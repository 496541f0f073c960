"""Measures an SQLite file for `pruning`, and frees the room that no task uses."""

from __future__ import annotations

from parallelz.settings import PAYLOAD_BYTES_MAX
from parallelz.store.pruning import CULL_COUNT_MAX, Old, Pruning
from parallelz.store.record import DEFINITIONS_BYTES_MAX
from parallelz.store.sqlite import item_usage
from parallelz.store.sqlite.tables import rewriting
from parallelz.store.tables import Tables, listed

FUNCTIONS_BYTES_MIN = 16 * 1024 * 1024  # less is not worth a search through all tasks

_FUNCTIONS = (
    "SELECT rowid, coalesce(length(data), 0) + coalesce(length(frames), 0) FROM functions"
    " ORDER BY rowid DESC"
)
_UNUSED = (
    "DELETE FROM functions WHERE rowid <= ?"
    " AND digest NOT IN (SELECT digest FROM task_rows WHERE digest IS NOT NULL)"
)
_LOOSE = f"""SELECT rowid, digest IS NULL FROM task_rows
    WHERE rowid <= (SELECT last FROM loose_rows) ORDER BY rowid DESC LIMIT {CULL_COUNT_MAX}"""


class SqlitePruning(Pruning):
    """Measures an SQLite history, so that old tasks can be deleted when it exceeds its limits.

    Counting tasks reads all rows. So this class counts them only when there may be too many,
    and updates that count afterwards.
    """

    ROW_BYTES = 300
    SLICED_BYTES = 60
    # Of larger arguments, only the size was recorded.
    DATA_BYTES = f"""coalesce(data_bytes, 0)
        + CASE WHEN payload_bytes <= {PAYLOAD_BYTES_MAX} THEN payload_bytes ELSE 0 END"""

    _counted: tuple[int, int, int] | None = None  # tasks, next rowid, data_version

    def count(self, tables: Tables, count_max: int) -> int:
        """Count the tasks only if a cheap upper bound exceeds `count_max`."""
        version = tables.number("PRAGMA data_version")  # changes when another process writes
        rowids = _rowids(tables)
        if self._counted is not None and self._counted[2] == version:
            count = self._counted[0] + rowids.stop - self._counted[1]
        elif len(rowids) <= count_max:
            return len(rowids)
        else:
            count = tables.number("SELECT sum(coalesce(count, 1)) FROM task_rows")
        self._counted = (count, rowids.stop, version)
        return count

    def size(self, tables: Tables) -> int:
        """Return how many bytes the history uses, to compare them with its size limit.

        That includes the large items in files beside the database, even those that have no row
        yet. Free pages do not count, nor does the table `journal`, in which new records wait.
        """
        pages = tables.number("PRAGMA page_count") - tables.number("PRAGMA freelist_count")
        journal_bytes = tables.number("SELECT sum(length(data)) FROM journal")
        items_bytes = item_usage.used_bytes(tables) + item_usage.journal_bytes(tables)
        return pages * tables.number("PRAGMA page_size") - journal_bytes + items_bytes

    def forgot(self, tables: Tables, doomed: list[Old], *, keeps_rows: bool) -> None:
        if self._counted is not None and not keeps_rows:
            count = self._counted[0] - sum(each.task_count for each in doomed)
            self._counted = (count, _rowids(tables).stop, self._counted[2])

    def forget_count(self) -> None:
        self._counted = self._row_count = None

    def _bytes_elsewhere(self, tables: Tables) -> int:
        nbytes: int = sum(size for _, size in tables.execute(_FUNCTIONS))
        return nbytes // max(len(_rowids(tables)), 1)


def _rowids(tables: Tables) -> range:
    """Return the range of rowids from the first stored task to the last.

    Each task takes one rowid, even in a shared row. So the length is an upper bound for the
    number of tasks, which is found without reading all rows.
    """
    first = tables.number("SELECT min(rowid) FROM task_rows") or 1
    return range(first, tables.number(f"SELECT {tables.NEXT_ROWID}"))


def delete_unused_functions(tables: Tables) -> None:
    """Delete definitions that no task uses, if they take much room.

    Functions carry the data that they read, so a loop that changes such data leaves many.
    """
    newer_bytes = older_bytes = last = 0
    for rowid, size in tables.execute(_FUNCTIONS):
        if newer_bytes <= 2 * DEFINITIONS_BYTES_MAX:
            newer_bytes += size
        else:
            last = last or rowid
            older_bytes += size
    if older_bytes >= FUNCTIONS_BYTES_MIN:
        tables.execute(_UNUSED, last)


def tighten(tables: Tables) -> int:
    """Rewrite some rows whose data an older release has deleted, to free their room.

    Before version 9 of the tables, such rows kept their pages. Return how many rows were
    examined; 0 means that none are left.
    """
    rows = tables.execute(_LOOSE).fetchall()
    for statement in rewriting() if rows else ():
        tables.execute(statement.format(rowids=listed(at for at, is_bare in rows if is_bare)))
    tables.execute("UPDATE loose_rows SET last = ?", rows[-1][0] - 1 if rows else None)
    return len(rows)
