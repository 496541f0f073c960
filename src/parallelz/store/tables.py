"""The SQL that finds and deletes tasks, in SQLite and in PostgreSQL.

Both have `task_rows`, with a `rowid` for each task or slice, and two views with a row for each
task: `single_records` and `sliced_records`. There, `number` is the place of a task in the order
of arrival, and `stored_row` the rowid of the row that holds it.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from parallelz.store import shared_values, slices
from parallelz.store.query import Compare, Condition, Every, Not, column
from parallelz.store.rows import Row, TableRows, legible

_PUT_ENGINE = """
INSERT INTO engines (engine_uuid, engine_id, host, pid, changed, cause, info, run)
VALUES (?, ?, ?, ?, ?, ?, ?, ?)
ON CONFLICT (engine_uuid) DO UPDATE SET engine_id = excluded.engine_id, host = excluded.host,
    pid = excluded.pid, changed = excluded.changed, cause = excluded.cause,
    info = excluded.info, run = excluded.run
"""
_PUT_FUNCTION = "INSERT INTO functions VALUES (?, ?, ?, ?) ON CONFLICT DO NOTHING"
_PUT_ABSENT = "INSERT INTO absent_clients VALUES (?) ON CONFLICT DO NOTHING"
_PUT_SHARED = "INSERT INTO shared_values VALUES (?, ?) ON CONFLICT DO NOTHING"


class Tables(slices.Tables):
    """The tables of a database, in one transaction. A subclass has the dialect."""

    NEXT_ROWID: str  # an expression: the rowid after all tasks
    NEXT_PAGE: str  # finds where a page ends, given two rowids and its number of tasks
    SORTED_PART: str  # the form of a SELECT in a sorted UNION that lets it use an index
    SPLIT: str  # turns the slice with a rowid into rows
    DELETE_DATA: Sequence[str]  # delete the data of the tasks with the `{rowids}`

    @abstractmethod
    def execute(self, statement: str, *values: object) -> Any:  # noqa: ANN401
        """Run a statement with the values for its question marks; return its cursor."""

    @abstractmethod
    def put_each(self, statement: str, rows: Sequence[Row]) -> None:
        """Run a statement for each row."""

    @abstractmethod
    def put_tasks(self, rows: Sequence[Row]) -> None:
        """Insert rows with `rows.COLUMNS`, or end the pending tasks that have their ids."""

    @abstractmethod
    def pending(self, after: int) -> Iterable[Row]:
        """Yield the pending rows of the run after a rowid, without reading far ahead.

        Each has its rowid, the arguments of `slices.restored_slice`, and `RESTORED_KEYS`.
        """

    @abstractmethod
    def compare(self, condition: Compare, values: list[object]) -> str:
        """Return a comparison as SQL that is never NULL, and append its parameters."""

    def number(self, statement: str, *values: object) -> int:
        """Return the number that a statement finds, and 0 for NULL."""
        return int(self.execute(statement, *values).fetchone()[0] or 0)

    def put_rows(self, batch: TableRows) -> None:
        """See `slices.Tables.put_rows`."""
        tasks = batch.whole_rows()
        self.put_values(shared_values.take_out(tasks))
        if tasks:
            self.put_tasks([*tasks.values()])
        self.put_each(_PUT_ENGINE, [(*engine, self.run) for engine in batch.engines.values()])
        self.put_each(_PUT_FUNCTION, [*batch.functions.values()])
        self.put_each(_PUT_ABSENT, [(client,) for client in batch.absent])

    def put_values(self, rows: Sequence[Row]) -> None:
        """Store rows of `shared_values`."""
        self.put_each(_PUT_SHARED, rows)

    def delete_unused_values(self, bytes_min: int = 1) -> None:
        """Delete the shared values that no task has, if the table takes `bytes_min`."""
        if self.number(shared_values.TOTAL_BYTES) >= bytes_min and self.lock_values():
            self.execute(shared_values.DELETE_UNUSED)

    def lock_values(self) -> bool:
        """Keep others from storing shared values; return False if one is doing so."""
        return True

    # -- finding ---------------------------------------------------------------------------

    def select(
        self,
        condition: Condition,
        keys: Sequence[str],
        order: Sequence[str],
        limit: int | None,
        within: str,
    ) -> list[dict[str, object]]:
        """Return the records of matching tasks for which the SQL `within` holds, too."""
        statement, values = self.selection(
            [*map(self.column, keys)], condition, order, limit, within
        )
        rows = self.execute(statement, *values, *values)
        return [legible(dict(zip(keys, row, strict=False))) for row in rows]

    def column(self, key: str) -> str:
        """Return the expression that selects a key."""
        return column(key)

    def page(
        self, condition: Condition, keys: Sequence[str], within: str
    ) -> list[dict[str, object]]:
        """Return the same in any order; a record may stand for a slice (`interface.Page`)."""
        return self.select(condition, keys, (), None, within)

    def selection(
        self,
        columns: Sequence[str],
        condition: Condition,
        order: Sequence[str],
        limit: int | None,
        within: str,
    ) -> tuple[str, list[object]]:
        """Return a query whose rows begin with `columns`, and the values for each half.

        Missing values are smallest, and ties are in order of arrival.
        """
        *sources, values = self.sources(condition, within)
        sorted_by = [column(key.removeprefix("-")) for key in order]
        selected = ", ".join([*columns, *sorted_by, "number"])
        terms = ["DESC" if key.startswith("-") else "ASC" for key in order]
        terms = [*map(self.ordering, terms), terms[0] if terms else "ASC"]
        places = enumerate(terms, len(columns) + 1)
        first = f"ORDER BY {', '.join(f'{place} {term}' for place, term in places)}"
        if limit is not None:
            first += f" LIMIT {limit:d}"
        parts = (f"SELECT {selected} FROM {source}" for source in sources)
        union = " UNION ALL ".join(self.SORTED_PART.format(part, first) for part in parts)
        return f"{union} {first}", values

    def ordering(self, direction: str) -> str:
        """Return the term for ASC or DESC in which NULL is smallest."""
        return direction

    def sources(self, condition: Condition, within: str) -> tuple[str, str, list[object]]:
        """Return what follows FROM for matching rows and for slices, and their values."""
        values: list[object] = []
        where = self.to_sql(condition, values)
        rowids = slices.slices_matching(self, condition)  # the ids in slices have no index
        named = "" if rowids is None else f"stored_row IN ({listed(rowids)}) AND"
        single = f"single_records AS tasks WHERE {within} AND {where}"
        return single, f"sliced_records AS tasks WHERE {named} {within} AND {where}", values

    def to_sql(self, condition: Condition, values: list[object]) -> str:
        """Do the same as `compare`, for any condition."""
        if isinstance(condition, Compare):
            return self.compare(condition, values)
        if isinstance(condition, Not):
            return f"NOT {self.to_sql(condition.part, values)}"
        joint = " AND " if isinstance(condition, Every) else " OR "
        parts = [self.to_sql(part, values) for part in condition.parts]
        return f"({joint.join(parts) or 'TRUE'})"

    # -- forgetting ------------------------------------------------------------------------

    def delete(self, condition: Condition) -> int:
        """Delete the matching tasks; return their number."""
        single, sliced, values = self.sources(condition, "TRUE")
        counting = f"SELECT stored_row, count(*) FROM {sliced} GROUP BY stored_row"
        counts = dict(self.execute(counting, *values).fetchall())
        whole = self._split(counts)
        self.execute(f"DELETE FROM task_rows WHERE rowid IN ({listed(whole)})")
        statement = f"DELETE FROM task_rows WHERE rowid IN (SELECT number FROM {single})"
        count: int = self.execute(statement, *values).rowcount
        self.delete_unused_values()
        return count + sum(counts[rowid] for rowid in whole)

    def delete_first(self, counts: Mapping[int, int]) -> None:
        """Delete the first tasks of rows, given how many by rowid."""
        whole = self._split(counts)
        rowids = [n for at in counts.keys() - whole for n in range(at, at + counts[at])]
        self.execute(f"DELETE FROM task_rows WHERE rowid IN ({listed([*whole, *rowids])})")

    def _split(self, counts: Mapping[int, int]) -> set[int]:
        """Turn slices into rows if they have more than so many tasks; return the others."""
        statement = f"SELECT rowid, count FROM task_rows WHERE rowid IN ({listed(counts)})"
        longer = [at for at, count in self.execute(statement) if (count or 1) > counts[at]]
        for rowid in longer:
            self.execute(self.SPLIT, rowid)
        return counts.keys() - longer


def listed(numbers: Iterable[int]) -> str:
    """Return numbers as a list in SQL, which may be longer than one of parameters."""
    return ", ".join(f"{number:d}" for number in numbers) or "NULL"
