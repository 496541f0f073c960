"""Signs tasks that were recorded in PostgreSQL before there were signatures.

Nothing in the database can prove who wrote such rows. So a migration never signs them; only
their owner does, with ``ipclusterz adopt``.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import psycopg

from parallelz.store.interface import StoreError
from parallelz.store.postgres.connection import STATEMENT_TIMEOUT_S, Connection, connect, told
from parallelz.store.postgres.signing import IS_UNSIGNED, Signer
from parallelz.store.rows import COLUMNS

PAGE_COUNT = 200  # tasks per transaction; each may have 2 MB of pickles

_CLUSTERS = f"""
SELECT cluster, count(*) FROM single_records JOIN runs USING (run) WHERE {IS_UNSIGNED}
GROUP BY cluster ORDER BY cluster
""".encode()
_PAGE = f"""
SELECT seq, {", ".join(COLUMNS)} FROM single_records
WHERE seq > %b AND run IN (SELECT run FROM runs WHERE cluster = %b) AND {IS_UNSIGNED}
ORDER BY seq LIMIT {PAGE_COUNT} FOR UPDATE
""".encode()
_SIGN = b"""
UPDATE task_rows SET task_signature = COALESCE(task_signature, %b),
    result_signature = COALESCE(result_signature, %b)
WHERE seq = %b
"""


def unsigned_counts(conninfo: str) -> dict[str, int]:
    """Return how many unsigned tasks each cluster has; raise StoreError if that fails."""
    with _connected(conninfo) as connection:
        return dict(connection.execute(_CLUSTERS).fetchall())


def adopt(conninfo: str, signer: Signer, cluster: str) -> int:
    """Sign the unsigned tasks of a cluster; return their number.

    Existing signatures stay, including those of other users and those that do not match.

    Raises
    ------
    StoreError
        If the database fails. Tasks that were signed until then stay signed.
    """
    count = last = 0
    with _connected(conninfo) as connection, connection.cursor(binary=True) as cursor:
        while page := cursor.execute(_PAGE, [last, cluster]).fetchall():
            signed = [(*signer.signed(row[1:])[len(COLUMNS) :], row[0]) for row in page]
            cursor.executemany(_SIGN, signed)
            connection.commit()
            connection.begin()
            count, last = count + len(page), page[-1][0]
    return count


@contextlib.contextmanager
def _connected(conninfo: str) -> Iterator[Connection]:
    try:
        with contextlib.closing(connect(conninfo)) as connection:
            connection.timeout_s = STATEMENT_TIMEOUT_S
            connection.begin()
            yield connection
    except psycopg.Error as error:
        raise StoreError(f"PostgreSQL: {told(error)}") from error
