"""A store for many clusters: a database on a PostgreSQL server.

It has the same rows and slices as the SQLite store. They are signed, because other people may
write to the same tables (`signing`). A batch of records is one transaction.

After any error the connection is closed, and the next call opens a new one. So every call ends,
whatever the server does: with its result or with a `StoreError`. If it is unknown whether
something was written, it is written again, which changes nothing.
"""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Iterator, Mapping, Sequence
from functools import partial

import msgspec
import psycopg

from parallelz.ids import Digest, digest_of
from parallelz.store import shared_values
from parallelz.store.choice import HistoryOptions
from parallelz.store.interface import (
    CULL_COUNT_MAX,
    PAGE_COUNT,
    Execute,
    Page,
    RecordError,
    Run,
    Span,
    Store,
    StoreError,
    rows_max,
)
from parallelz.store.postgres.connection import Connection, NoAnswer, connect, told
from parallelz.store.postgres.runs import (
    Cursor,
    Old,
    Usage,
    forget,
    oldest,
    pending_bytes,
    pending_tasks,
    split,
    usage,
)
from parallelz.store.postgres.schema import allow_slices
from parallelz.store.postgres.shared_values import delete_unused_values, resolve
from parallelz.store.postgres.signing import Signer, columns_to_check
from parallelz.store.postgres.sql import compare, holds, operand, widened
from parallelz.store.postgres.writer import MAKE_BATCH, PostgresTables, storable
from parallelz.store.query import (
    Compare,
    Condition,
    column,
    comparisons,
    parse,
    to_sql,
)
from parallelz.store.record import Record
from parallelz.store.rows import (
    FunctionRow,
    Row,
    legible,
)
from parallelz.store.slices import is_slice, slices_matching, write

logger = logging.getLogger(__name__)

WRITE_TIMEOUT_S = 10.0
READ_TIMEOUT_S = 60.0  # a query may have to read all tasks
FETCH_COUNT = 1000  # rows that are fetched at once and checked in Python
UNSEEN_PART = 20  # check the limits when the number of tasks has grown by a 20th

_FUNCTIONS = b"""
SELECT digest, name, data, frames FROM functions WHERE digest = ANY(%b::bytea[])
"""
# The server may finish a commit after its recorder was killed. The next recorder must not read
# before that, and with this lock its `begin_run` waits.
_LOCK_RUN = b"SELECT FROM runs WHERE run = %b FOR SHARE"
_DELETE_SLICES = b"""
DELETE FROM task_rows WHERE seq = ANY(%b::bigint[]) AND count IS NOT NULL RETURNING count
"""
_ALL_PAGES = b"SELECT 0, coalesce(max(seq), 0) + 1 FROM task_rows"
_NEXT_PAGE = f"""
SELECT seq FROM (
    SELECT seq, sum(coalesce(count, 1)) OVER (ORDER BY seq) - coalesce(count, 1) AS passed
    FROM task_rows WHERE seq >= %b AND seq < %b ORDER BY seq
) AS rest WHERE passed >= {PAGE_COUNT} ORDER BY seq LIMIT 1
""".encode()

# Records that can never be written; after any other error, a retry may succeed.
_REFUSALS = (
    psycopg.DataError,
    psycopg.IntegrityError,
    psycopg.errors.ProgramLimitExceeded,
    UnicodeEncodeError,  # raised by psycopg, like the next one
    OverflowError,
)


class PostgresStore(Store):
    """Tasks in the schema `parallelz` of a PostgreSQL database.

    Parameters
    ----------
    conninfo
        URL or keywords for libpq that `check_conninfo` accepts. libpq takes missing parts from
        its environment variables, service file and password file.
    signer
        Has the keys of this user. Pickles that none of these has signed are withheld.

    Raises
    ------
    StoreError
        If the server cannot be reached or refuses the connection, or if a newer parallelz has
        written the tables. The message never contains a password.
    """

    def __init__(self, conninfo: str, signer: Signer) -> None:
        self._conninfo = conninfo
        self._signer = signer
        self._cluster = ""
        self._connection: Connection | None = None
        self._usage: Usage | None = None  # at the last check of the limits
        self._put_count = 0  # tasks written since then
        self._has_slices: bool | None = None  # whether this connection may write any
        with self._transaction(WRITE_TIMEOUT_S):
            pass

    # -- the connection --------------------------------------------------------------------

    @contextlib.contextmanager
    def _transaction(self, timeout_s: float) -> Iterator[Cursor]:
        """Yield a cursor in a transaction; after any error, close the connection."""
        try:
            connection = self._begin(timeout_s)
            # `connection.transaction()` would first try to roll back after an error.
            with connection.cursor(binary=True) as cursor:
                yield cursor
            connection.commit()
        except BaseException as error:
            self.close()
            if isinstance(error, _REFUSALS):
                raise RecordError(f"PostgreSQL: {told(error)}") from error
            if isinstance(error, psycopg.Error):
                raise StoreError(f"PostgreSQL: {told(error)}") from error
            raise

    @contextlib.contextmanager
    def _sql(self, *, writes: bool = False) -> Iterator[Execute]:
        with self._transaction(READ_TIMEOUT_S) as cursor:
            yield partial(_execute, cursor)

    def _begin(self, timeout_s: float) -> Connection:
        """Begin a transaction, with a new connection if the server has closed the idle one."""
        if self._connection is not None:
            self._connection.timeout_s = timeout_s
            try:
                self._connection.begin()
            except NoAnswer:
                raise
            except psycopg.Error:
                self.close()
        if self._connection is None:
            self._connection = connect(self._conninfo)
            self._prepare(self._connection)
            self._connection.timeout_s = timeout_s
            self._connection.begin()
        return self._connection

    def _prepare(self, connection: Connection) -> None:
        self._has_slices = None
        connection.begin()
        with connection.cursor() as cursor:
            cursor.execute(MAKE_BATCH)
            if self._run is not None:  # the tables may be new and lack it
                self._run_number = self._register(partial(_execute, cursor), *self._run)
        connection.commit()

    def close(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    # -- runs ------------------------------------------------------------------------------

    def begin_run(self, run: Run, now_s: float) -> int:
        """See `Store.begin_run`. Each cluster has its own runs and limits."""
        self._cluster = storable(run.cluster)  # the name of a directory may be invalid as text
        with self._transaction(READ_TIMEOUT_S) as cursor:
            delete_unused_values(cursor, shared_values.SEARCHED_BYTES_MIN)
        return super().begin_run(Run(run.key, self._cluster), now_s)

    def pending(self, after: int, bytes_max: int) -> tuple[list[dict[str, object]], int]:
        """See `Store.pending`. Tasks that this user has not signed are omitted."""
        with self._transaction(READ_TIMEOUT_S) as cursor:
            assert self._connection is not None
            run = self._run_number
            found, next_place = pending_tasks(self._connection, run, after, bytes_max)
            tasks = resolve(cursor, [task for task in found if self._signer.fits_task(task)])
        if len(tasks) < len(found):
            logger.error(
                "! %d tasks will not run, because somebody else has written or changed them in"
                " the database",
                len(found) - len(tasks),
            )
        return tasks, next_place

    def functions(self, digests: Sequence[Digest]) -> list[FunctionRow]:
        """See `Store.functions`. Definitions that do not match their digest are omitted."""
        with self._transaction(READ_TIMEOUT_S) as cursor:
            rows = cursor.execute(_FUNCTIONS, [list(digests)]).fetchall()
        known = {row[0]: FunctionRow(*row) for row in rows}
        return [
            known[digest] for digest in digests if digest in known and _is_whole(known[digest])
        ]

    # -- keeping ---------------------------------------------------------------------------

    def apply(self, records: Sequence[Record]) -> None:
        """See `Store.apply`. Characters that PostgreSQL cannot store are replaced."""
        if self._has_slices is None and any(map(is_slice, records)):
            with self._transaction(WRITE_TIMEOUT_S) as cursor:
                self._has_slices = allow_slices(cursor.connection)
        try:
            self._put(records, mends=False)
        except RecordError:
            self._put(records, mends=True)

    def _put(self, records: Sequence[Record], *, mends: bool) -> None:
        with self._transaction(WRITE_TIMEOUT_S) as cursor:
            tables = self._tables(cursor)  # the run may have changed with the connection
            tables.mends, tables.takes_slices = mends, bool(self._has_slices) and not mends
            cursor.execute(_LOCK_RUN, [tables.run])
            write(tables, records)
        self._put_count += tables.put_count

    def _tables(self, cursor: Cursor) -> PostgresTables:
        return PostgresTables(cursor, self._run_number, self._signer)

    # -- finding ---------------------------------------------------------------------------

    def select(
        self,
        condition: Condition,
        keys: Sequence[str],
        order: Sequence[str],
        limit: int | None,
        run: int | None = None,
        span: Span | None = None,
    ) -> list[dict[str, object]]:
        """See `Store.select`. Pickles that this user has not signed are None."""
        more = columns_to_check(keys)
        names = [*keys, *more]
        with self._transaction(READ_TIMEOUT_S) as cursor:
            condition = self._without_regex(cursor, condition, order, limit, run, span)
            columns = [*map(column, keys), *more.values()]
            statement, values = self._selection(
                cursor, condition, (columns, []), order, limit, run, span
            )
            # Not prepared, because the server hashes a list of ids only if it plans with it.
            cursor.execute(statement, values, prepare=False)
            records = [dict(zip(names, row, strict=False)) for row in cursor]
            if more:
                records = [self._signer.checked(record, keys) for record in records]
            resolve(cursor, records)
            return [legible(record) for record in records]

    def page(
        self,
        query: Mapping[str, object],
        keys: Sequence[str],
        run: int | None,
        rest: Span | None,
    ) -> Page:
        """See `Store.page`."""
        with self._transaction(READ_TIMEOUT_S) as cursor:
            start, end = rest or cursor.execute(_ALL_PAGES).fetchall()[0]
            (cut,) = cursor.execute(_NEXT_PAGE, [start, end]).fetchone() or (None,)
        records = self.select(parse(query), keys, (), None, run, (start, cut or end))
        return records, (cut, end) if cut else None

    def _sources(
        self, cursor: Cursor, condition: Condition, run: int | None, span: Span | None
    ) -> list[tuple[str, list[object]]]:
        """Return FROM and WHERE for the matching rows and for slices, with their parameters."""
        where, values = to_sql(condition, compare)
        if run is not None:
            where, values = f"run = %b AND {where}", [run, *values]
        if span is not None:
            where, values = (
                f"stored_row >= %b AND stored_row < %b AND {where}",
                [*span, *values],
            )
        single = (f"FROM single_records AS tasks WHERE {where}", values)
        rowids = slices_matching(self._tables(cursor), condition)
        if rowids is not None:  # the ids in slices have no index
            where, values = f"stored_row = ANY(%b::bigint[]) AND {where}", [rowids, *values]
        return [single, (f"FROM sliced_records AS tasks WHERE {where}", values)]

    def _selection(
        self,
        cursor: Cursor,
        condition: Condition,
        columns: tuple[list[str], list[object]],
        order: Sequence[str],
        limit: int | None,
        run: int | None,
        span: Span | None,
    ) -> tuple[bytes, list[object]]:
        """Return a query with parameters. Its rows begin with `columns`: SQL and parameters."""
        sorted_by = [column(key.removeprefix("-")) for key in order]
        listed = ", ".join([*columns[0], *sorted_by, "seq"])
        first = f"ORDER BY {_ordering(order, len(columns[0]) + 1)} LIMIT %b"
        # Each part is sorted and limited by itself, because the server can then use an index.
        parts, values = [], []
        for source, own in self._sources(cursor, condition, run, span):
            parts.append(f"(SELECT {listed} {source} {first})")
            values += [*columns[1], *own, limit]
        return f"{' UNION ALL '.join(parts)} {first}".encode(), [*values, limit]

    def _without_regex(
        self,
        cursor: Cursor,
        condition: Condition,
        order: Sequence[str] = (),
        limit: int | None = None,
        run: int | None = None,
        span: Span | None = None,
    ) -> Condition:
        """Return a condition for the server that matches at least the first `limit` tasks."""
        wide = widened(condition)
        if wide == condition:
            return condition
        own: list[object] = []
        columns = ["msg_id", *(operand(each, own) for each in comparisons(condition))]
        query = self._selection(cursor, wide, (columns, own), order, None, run, span)
        found: list[object] = []
        with cursor.connection.cursor("candidates", binary=True) as candidates:
            candidates.itersize = FETCH_COUNT
            for task_id, *operands in candidates.execute(*query):
                if len(found) == limit:
                    break
                if holds(condition, iter(operands)):
                    found.append(task_id)
        return Compare("msg_id", "$in", tuple(found))

    # -- forgetting ------------------------------------------------------------------------

    def delete(self, condition: Condition) -> int:
        """See `Store.delete`."""
        self._usage = None
        with self._transaction(READ_TIMEOUT_S) as cursor:
            condition = self._without_regex(cursor, condition)
            single, (source, values) = self._sources(cursor, condition, None, None)
            counting = f"SELECT stored_row, count(*) {source} GROUP BY stored_row"
            sliced = dict(cursor.execute(counting.encode(), values, prepare=False).fetchall())
            split(cursor, [*sliced], [*sliced.values()])  # those of which some tasks stay
            count = sum(n for (n,) in cursor.execute(_DELETE_SLICES, [[*sliced]]))
            statement = f"DELETE FROM task_rows WHERE seq IN (SELECT seq {single[0]})"
            count += cursor.execute(statement.encode(), single[1], prepare=False).rowcount
            delete_unused_values(cursor)
            return int(count)

    def cull(self, limits: HistoryOptions, now_s: float) -> int:
        """See `Store.cull`. Each cluster deletes only its own tasks."""
        runs = [number for number, _ in reversed(self.runs())]
        with self._transaction(READ_TIMEOUT_S) as cursor:
            count, size = self._excess(cursor, runs, limits)
            if count <= 0 and size <= 0 and limits.max_age_s is None:
                return 0
            cutoff_s = -math.inf if limits.max_age_s is None else now_s - limits.max_age_s
            doomed = _expired(oldest(cursor, runs, CULL_COUNT_MAX), count, cutoff_s)
            keeps_rows = False
            if not doomed and limits.bytes_max is not None and size > 0:
                doomed, keeps_rows = self._surplus(cursor, runs, size, limits.bytes_max)
            forgotten_count = forget(cursor, doomed, keeps_rows=keeps_rows)
        count -= sum(task.task_count for task in doomed)
        size -= sum(task.size_bytes for task in doomed)
        if self._usage is not None:
            self._usage = self._usage.without(doomed, keeps_rows=keeps_rows)
        if forgotten_count < CULL_COUNT_MAX and (count > 0 or size > 0):
            # The other tasks are pending: check again when they may have ended.
            self._usage = None
        return forgotten_count

    def _surplus(
        self, cursor: Cursor, runs: list[int], size: int, bytes_max: int
    ) -> tuple[list[Old], bool]:
        """Return tasks that take `size`, and whether it is enough to delete their data."""
        assert self._usage is not None
        keeps_rows = self._usage.task_count <= rows_max(bytes_max)
        found = oldest(cursor, runs, CULL_COUNT_MAX, "received" if keeps_rows else "expendable")
        if not found:
            size -= pending_bytes(cursor, runs)
            found = oldest(cursor, runs, CULL_COUNT_MAX, "with data")
            keeps_rows = bool(found)
        doomed: list[Old] = []
        for task in found or oldest(cursor, runs, CULL_COUNT_MAX):
            if size <= 0:
                break
            doomed.append(task)
            size -= task.size_bytes
        return doomed, keeps_rows

    def _excess(self, cursor: Cursor, runs: list[int], limits: HistoryOptions) -> Usage:
        """Return by how much the tasks exceed the limits.

        This is slow, so it is repeated only when the number of tasks has grown by a 20th. Until
        then, the history may exceed its limits by that much.
        """
        if limits.max_count is None and limits.bytes_max is None:
            return Usage(0, 0)
        used = self._usage
        if used is None or self._put_count > used.task_count // UNSEEN_PART:
            used = self._usage = usage(cursor, runs, with_size=limits.bytes_max is not None)
            self._put_count = 0
        return Usage(
            0 if limits.max_count is None else used.task_count - limits.max_count,
            0 if limits.bytes_max is None else used.size_bytes - limits.bytes_max,
        )


def _execute(cursor: Cursor, statement: str, *values: object) -> list[Row]:
    cursor.execute(statement.replace("?", "%b").encode(), values)
    return cursor.fetchall() if cursor.description else []


def _is_whole(function: FunctionRow) -> bool:
    frames = msgspec.msgpack.decode(function.frames) if function.frames else []
    return digest_of([function.data, *frames]) == function.digest


def _expired(tasks: list[Old], count: int, cutoff_s: float) -> list[Old]:
    """Return the first `count` tasks, and those that have ended before `cutoff_s`."""
    expired: list[Old] = []
    for task in tasks:
        if (task.completed_s or 0.0) < cutoff_s:
            expired.append(task)
        elif count > 0:
            expired.append(task._replace(task_count=min(task.task_count, count)))
        count -= task.task_count
    return expired


def _ordering(order: Sequence[str], first: int) -> str:
    """Return an ORDER BY clause for the columns from `first` on, of which `seq` is the last.

    Missing values are smallest, and ties are in order of arrival.
    """
    terms = ["DESC NULLS LAST" if key.startswith("-") else "ASC NULLS FIRST" for key in order]
    terms.append("DESC" if order and order[0].startswith("-") else "ASC")
    return ", ".join(f"{place} {term}" for place, term in enumerate(terms, first))
