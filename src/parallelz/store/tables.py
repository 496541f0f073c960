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
    """Reads and writes the history's SQL tables within one transaction.

    This class has what SQLite and PostgreSQL share, and a subclass has the dialect of each.
    """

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
        """Run an SQL statement once for each row, with that row as its parameters."""

    @abstractmethod
    def put_tasks(self, rows: Sequence[Row]) -> None:
        """Insert a row into the history for each task; each has the values of `rows.COLUMNS`.

        If a task is already stored and still pending, only its outcome is filled in. A task
        that has ended stays unchanged, so repeated records do no harm.
        """

    @abstractmethod
    def pending(self, after: int) -> Iterable[Row]:
        """Yield the rows of the cluster's unfinished tasks that follow the rowid `after`.

        Each has its rowid, the arguments of `slices.restored_slice`, and `RESTORED_KEYS`.
        """

    @abstractmethod
    def compare(self, condition: Compare, values: list[object]) -> str:
        """Return a comparison as SQL that is never NULL, and append its parameters."""

    def number(self, statement: str, *values: object) -> int:
        """Run an SQL query for a single integer, such as a count or a sum, and return it.

        NULL, which is the sum of no rows, gives 0.
        """
        return int(self.execute(statement, *values).fetchone()[0] or 0)

    def put_rows(self, batch: TableRows) -> None:
        """Write the rows of `batch`, which were made from the controller's records.

        Long options and dependencies are stored only once, in the table `shared_values`.
        """
        tasks = batch.whole_rows()
        self.put_values(shared_values.take_out(tasks))
        if tasks:
            self.put_tasks([*tasks.values()])
        self.put_each(_PUT_ENGINE, [(*engine, self.run) for engine in batch.engines.values()])
        self.put_each(_PUT_FUNCTION, [*batch.functions.values()])
        self.put_each(_PUT_ABSENT, [(client,) for client in batch.absent])

    def put_values(self, rows: Sequence[Row]) -> None:
        """Store long values that several tasks share, given as pairs of key and value."""
        self.put_each(_PUT_SHARED, rows)

    def delete_unused_values(self, bytes_min: int = 1) -> None:
        """Delete the rows of `shared_values` that no task refers to any more.

        Do nothing if the table is smaller than `bytes_min`, because the search reads all tasks.
        """
        if self.number(shared_values.TOTAL_BYTES) >= bytes_min and self.lock_values():
            self.execute(shared_values.DELETE_UNUSED)

    def lock_values(self) -> bool:
        """Lock the table `shared_values`; return False if another cluster is adding to it.

        Unused values may only be deleted under this lock, because another cluster may be about
        to refer to them. SQLite needs none, because it has only one writer at a time.
        """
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
        """Return the `keys` of the tasks that match `condition` and the SQL condition `within`.

        `order` and `limit` work as in `Store.query`.
        """
        statement, values = self.selection(
            [*map(self.column, keys)], condition, order, limit, within
        )
        rows = self.execute(statement, *values, *values)
        return [legible(dict(zip(keys, row, strict=False))) for row in rows]

    def column(self, key: str) -> str:
        """Return the SQL expression that selects a field of tasks, such as "status"."""
        return column(key)

    def page(
        self, condition: Condition, keys: Sequence[str], within: str
    ) -> list[dict[str, object]]:
        """Return the `keys` of the tasks that match `condition` and the SQL condition `within`.

        They are in any order, and one dictionary may stand for several tasks of a map, as
        `interface.Page` describes.
        """
        return self.select(condition, keys, (), None, within)

    def selection(
        self,
        columns: Sequence[str],
        condition: Condition,
        order: Sequence[str],
        limit: int | None,
        within: str,
    ) -> tuple[str, list[object]]:
        """Return a SELECT for the matching tasks, and its parameters.

        It is a union of two parts, so the parameters must be passed twice: one part finds tasks
        with their own rows, and one finds tasks of maps that share rows. Its rows begin with
        `columns`. `within` is a further condition in SQL. In the `order`, missing values are
        smallest, and ties are in order of arrival.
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
        """Return the ORDER BY term for `direction`, "ASC" or "DESC", in which NULL is smallest.

        SQLite sorts that way by default.
        """
        return direction

    def sources(self, condition: Condition, within: str) -> tuple[str, str, list[object]]:
        """Return two clauses to put after FROM that find the matching tasks, and their values.

        The first finds tasks with their own rows, and the second finds tasks of maps that share
        rows. Both take the same parameters. `within` is a further condition in SQL.
        """
        values: list[object] = []
        where = self.to_sql(condition, values)
        rowids = slices.slices_matching(self, condition)  # the ids in slices have no index
        named = "" if rowids is None else f"stored_row IN ({listed(rowids)}) AND"
        single = f"single_records AS tasks WHERE {within} AND {where}"
        return single, f"sliced_records AS tasks WHERE {named} {within} AND {where}", values

    def to_sql(self, condition: Condition, values: list[object]) -> str:
        """Return a query's condition as SQL, and append its parameters to `values`."""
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
        """Delete the first tasks of some rows; `counts` says how many for each rowid.

        A row can hold many tasks of a map.
        """
        whole = self._split(counts)
        rowids = [n for at in counts.keys() - whole for n in range(at, at + counts[at])]
        self.execute(f"DELETE FROM task_rows WHERE rowid IN ({listed([*whole, *rowids])})")

    def _split(self, counts: Mapping[int, int]) -> set[int]:
        """Prepare to delete `counts[rowid]` tasks from each row; return the rows that go whole.

        A row that holds more tasks than that is split into one row per task.
        """
        statement = f"SELECT rowid, count FROM task_rows WHERE rowid IN ({listed(counts)})"
        longer = [at for at, count in self.execute(statement) if (count or 1) > counts[at]]
        for rowid in longer:
            self.execute(self.SPLIT, rowid)
        return counts.keys() - longer


def listed(numbers: Iterable[int]) -> str:
    """Return numbers separated by commas, for ``IN (...)`` in SQL; "NULL" if there are none.

    Unlike a list of parameters, this has no limit on its length.
    """
    return ", ".join(f"{number:d}" for number in numbers) or "NULL"
