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
from collections.abc import Iterator, Sequence

import psycopg

from parallelz.ids import Digest, digest_of
from parallelz.options.history import HistoryOptions
from parallelz.store.interface import RecordError, Run, Store, StoreError
from parallelz.store.postgres.connection import Connection, NoAnswer, connect, told
from parallelz.store.postgres.schema import allow_slices
from parallelz.store.postgres.signing import IS_UNSIGNED, Signer
from parallelz.store.postgres.tables import MAKE_BATCH, STORED_DATA, PostgresTables, storable
from parallelz.store.pruning import Old, Pruning
from parallelz.store.record import Record
from parallelz.store.restored import RestoredFunction
from parallelz.store.rows import COLUMNS
from parallelz.store.slices import is_slice, write
from parallelz.store.tables import Tables, listed

logger = logging.getLogger(__name__)

BEGIN_TIMEOUT_S = 10.0  # even a slow server begins a transaction at once
TIMEOUT_S = 60.0  # for its statements
ADOPTED_COUNT = 200  # tasks per transaction; each may have 2 MB of pickles
UNSEEN_PART = 20  # check the limits when the number of tasks has grown by a 20th

# The server may finish a commit after its recorder was killed. The next recorder must not read
# before that, and with this lock its `begin_run` waits.
_LOCK_RUN = b"SELECT FROM runs WHERE run = %b FOR SHARE"
_UNSIGNED_COUNTS = f"""
SELECT cluster, count(*) FROM single_records JOIN runs USING (run) WHERE {IS_UNSIGNED}
GROUP BY cluster ORDER BY cluster
"""
_UNSIGNED = f"""
SELECT seq, {", ".join(COLUMNS)} FROM single_records
WHERE seq > ? AND run IN (SELECT run FROM runs WHERE cluster = ?) AND {IS_UNSIGNED}
ORDER BY seq LIMIT {ADOPTED_COUNT} FOR UPDATE
"""
_SIGN = """
UPDATE task_rows SET task_signature = coalesce(task_signature, ?),
    result_signature = coalesce(result_signature, ?) WHERE seq = ?
"""

# Records that can never be written; after any other error, a retry may succeed.
_REFUSALS = (
    psycopg.DataError,
    psycopg.IntegrityError,
    psycopg.errors.ProgramLimitExceeded,
    UnicodeEncodeError,  # raised by psycopg, like the next one
    OverflowError,
)


class _Pruning(Pruning):
    """Measures one cluster's tasks in PostgreSQL, to find out whether old ones must be deleted.

    This reads all of them, so it is repeated only when their number has grown by a 20th. Until
    then, the history may exceed its limits by that much.
    """

    ROW_BYTES = 500
    SLICED_BYTES = 100
    DATA_BYTES = " + ".join(f"coalesce(octet_length({name})::int8, 0)" for name in STORED_DATA)

    put_count = 0  # tasks written since the last measurement
    _count = _size = 0
    _is_known = False

    def _measure(self, tables: Tables) -> None:
        if not self._is_known or self.put_count > self._count // UNSEEN_PART:
            sums = f"sum(coalesce(count, 1)), {self._total_bytes}"
            (row,) = tables.execute(f"SELECT {sums} FROM task_rows WHERE {self.own}")
            self._count, self._size = (int(each or 0) for each in row)
            self.put_count, self._is_known = 0, True

    def count(self, tables: Tables, count_max: int) -> int:
        self._measure(tables)
        return self._count

    def size(self, tables: Tables) -> int:
        self._measure(tables)
        return self._size

    def forgot(self, tables: Tables, doomed: list[Old], *, keeps_rows: bool) -> None:
        self._size -= sum(each.data_bytes for each in doomed)
        if not keeps_rows:
            self._size -= sum(each.record_bytes for each in doomed)
            self._count -= sum(each.task_count for each in doomed)

    def forget_count(self) -> None:
        self._is_known, self._row_count = False, None

    def doomed(
        self, tables: Tables, limits: HistoryOptions, now_s: float
    ) -> tuple[list[Old], bool]:
        doomed, keeps_rows = super().doomed(tables, limits, now_s)
        count_max, bytes_max = limits.max_count or math.inf, limits.bytes_max or math.inf
        if not doomed and (self._count > count_max or self._size > bytes_max):
            self.forget_count()  # the others are pending: measure when they may have ended
        return doomed, keeps_rows


class PostgresStore(Store):
    """A history of tasks in a PostgreSQL database, which many clusters may share.

    Its tables are in the schema `parallelz`.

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

    written_bytes_max = 4 * 1024 * 1024  # so that a slow server finishes each transaction

    def __init__(self, conninfo: str, signer: Signer) -> None:
        self._conninfo = conninfo
        self._signer = signer
        self._cluster = ""
        self._connection: Connection | None = None
        self._pruning: _Pruning = _Pruning()
        self._has_slices: bool | None = None  # whether this connection may write any
        with self._tables():
            pass

    # -- the connection --------------------------------------------------------------------

    @contextlib.contextmanager
    def _tables(self, *, writes: bool = False) -> Iterator[PostgresTables]:
        """Yield the tables in one transaction; after any error, close the connection."""
        try:
            connection = self._begin()
            # `connection.transaction()` would first try to roll back after an error.
            yield PostgresTables(connection, self._run_number, self._signer)
            connection.commit()
        except BaseException as error:
            self.close()
            if isinstance(error, _REFUSALS):
                raise RecordError(f"PostgreSQL: {told(error)}") from error
            if isinstance(error, psycopg.Error):
                raise StoreError(f"PostgreSQL: {told(error)}") from error
            raise

    def _begin(self) -> Connection:
        """Begin a transaction, with a new connection if the server has closed the idle one."""
        if self._connection is not None:
            self._connection.timeout_s = BEGIN_TIMEOUT_S
            try:
                self._connection.begin()
            except NoAnswer:
                raise
            except psycopg.Error:
                self.close()
        if self._connection is None:
            self._connection = connect(self._conninfo)
            self._prepare(self._connection)
            self._connection.begin()
        self._connection.timeout_s = TIMEOUT_S
        return self._connection

    def _prepare(self, connection: Connection) -> None:
        self._has_slices = None
        connection.begin()
        connection.execute(MAKE_BATCH)
        if self._run is not None:  # the tables may be new and lack it
            tables = PostgresTables(connection, 0, self._signer)
            self._run_number = self._register(tables, *self._run)
        connection.commit()

    def close(self) -> None:
        """Close the connection to the PostgreSQL server, if one is open.

        The store stays usable, because the next call connects again. That is also how it
        recovers from errors.
        """
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    # -- runs ------------------------------------------------------------------------------

    def begin_run(self, run: Run, now_s: float) -> int:
        """Begin or continue a life of the cluster; return how many earlier tasks were lost.

        Other clusters in the same database are not affected.
        """
        self._cluster = storable(run.cluster)  # the name of a directory may be invalid as text
        return super().begin_run(Run(run.key, self._cluster), now_s)

    def pending(self, after: int, bytes_max: int) -> tuple[list[dict[str, object]], int]:
        """Return a page of unfinished tasks, without those that this user has not signed."""
        found, next_place = super().pending(after, bytes_max)
        with self._tables() as tables:
            tasks = tables.resolve([task for task in found if self._signer.fits_task(task)])
        if len(tasks) < len(found):
            logger.error(
                "! %d tasks will not run, because somebody else has written or changed them in"
                " the database",
                len(found) - len(tasks),
            )
        return tasks, next_place

    def functions(self, digests: Sequence[Digest]) -> list[RestoredFunction]:
        """Return the pickled functions with these digests, without unknown or altered ones."""
        found = super().functions(digests)
        return [each for each in found if digest_of([each.data, *each.frames]) == each.digest]

    # -- keeping ---------------------------------------------------------------------------

    def apply(self, records: Sequence[Record]) -> None:
        """Store all of these records or none; replace characters that PostgreSQL refuses."""
        if self._has_slices is None and any(map(is_slice, records)):
            with self._tables() as tables:
                self._has_slices = allow_slices(tables.connection)
        try:
            self._put(records, mends=False)
        except RecordError:
            self._put(records, mends=True)

    def _put(self, records: Sequence[Record], *, mends: bool) -> None:
        with self._tables() as tables:
            tables.mends, tables.takes_slices = mends, bool(self._has_slices) and not mends
            tables.connection.execute(_LOCK_RUN, [tables.run])
            write(tables, records)
        self._pruning.put_count += tables.put_count

    def cull(self, limits: HistoryOptions, now_s: float) -> int:
        """Delete some of this cluster's oldest tasks if they exceed the limits.

        Tasks of other clusters in the same database are not touched.
        """
        self._pruning.own = f"run IN ({listed(run.number for run in self.runs())})"
        return super().cull(limits, now_s)

    # -- tasks from before there were signatures -------------------------------------------

    def unsigned_counts(self) -> dict[str, int]:
        """Return how many stored tasks have pickles without a signature, by cluster name.

        Such pickles, as from earlier releases, are not opened because anybody could have
        written them.
        """
        with self._tables() as tables:
            return dict(tables.execute(_UNSIGNED_COUNTS).fetchall())

    def adopt(self, cluster: str) -> int:
        """Sign the unsigned tasks of a cluster; return their number.

        Nothing in the database can prove who wrote such rows. So a migration never signs them;
        only their owner does, with ``ipclusterz adopt``. Existing signatures stay, also those
        that do not match. If the database fails, what was signed until then stays signed.
        """
        count = last = 0
        while True:
            with self._tables() as tables:
                page = tables.execute(_UNSIGNED, last, cluster).fetchall()
                if not page:
                    return count
                signed = [(*self._signer.signed(row[1:])[-2:], row[0]) for row in page]
                tables.put_each(_SIGN, signed)
            count, last = count + len(page), page[-1][0]
