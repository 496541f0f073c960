"""SQL for `shared_values` in PostgreSQL.

Signatures cover the keys, so a value is used only if it matches its key. Clusters share the
table, so unused values are deleted only while no other cluster is adding any.
"""

from __future__ import annotations

from collections.abc import Sequence

from parallelz.store import shared_values
from parallelz.store.postgres.runs import Cursor
from parallelz.store.rows import Row

_LOCK = 0x70617262  # an arbitrary number that other programs are unlikely to use
_PUT = b"INSERT INTO shared_values VALUES (%b, %b) ON CONFLICT DO NOTHING"
_GET = b"SELECT key, data FROM shared_values WHERE key = ANY(%b::bytea[])"


def put_values(cursor: Cursor, rows: Sequence[Row]) -> None:
    """Store values, in the transaction that stores their tasks."""
    if rows:
        cursor.execute(f"SELECT pg_advisory_xact_lock_shared({_LOCK})".encode())
        cursor.executemany(_PUT, rows)


def resolve(cursor: Cursor, records: list[dict[str, object]]) -> list[dict[str, object]]:
    """Replace the keys in these records with their values; return the records that are whole.

    Where a value is missing or was changed, the record gets None.
    """
    places = [
        (record, name, key)
        for record in records
        for name in shared_values.SHARED_COLUMNS
        if shared_values.is_key(key := record.get(name))
    ]
    if not places:
        return records
    found = cursor.execute(_GET, [list({key for _, _, key in places})])
    values = {key: data for key, data in found if shared_values.key_of(data) == key}
    for record, name, key in places:
        record[name] = values.get(key)
    broken = {id(record) for record, _, key in places if key not in values}
    return [record for record in records if id(record) not in broken]


def delete_unused_values(cursor: Cursor, bytes_min: int = 1) -> None:
    """Delete the values that no task has, if the table takes `bytes_min` and is not in use."""
    statement = (
        f"SELECT CASE WHEN ({shared_values.TOTAL_BYTES}) >= {bytes_min}"
        f" THEN pg_try_advisory_xact_lock({_LOCK}) END"
    )
    if cursor.execute(statement.encode()).fetchone() == (True,):
        cursor.execute(shared_values.delete_unused().encode())
