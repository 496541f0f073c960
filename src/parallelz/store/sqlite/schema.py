"""The tables in SQLite, and how to migrate those of older versions.

The view `tasks` has a row for each task: those in `task_rows`, and those in slices (see
`slices`). `records` adds their large payloads, which are in a separate table so that
most queries need not read them, and their `shared_values`. The large items of maps are in
`item_files`, which SQL cannot read. `journal` contains the latest records as they arrived.
Never change the tables of a version; add a new version instead.

Views hold no data, and a migration always ends at the latest version. So only one creates
them: a version that changes them takes this over, and drops those of all earlier ones first.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

from parallelz.store.interface import StoreError

VERSION = 10
SLICES_VERSION = 7  # the first one with slices
ITEM_FILES_VERSION = 10  # the first one whose rows refer to `item_files`
PAGE_BYTES = 16 * 1024  # large results are written twice as fast as with SQLite's 4 KiB

# Large columns come last, because SQLite reads a row only up to the needed column.
_FIRST = """
CREATE TABLE tasks (
    msg_id TEXT NOT NULL UNIQUE,
    client_uuid TEXT,
    queue TEXT,
    name TEXT,
    digest BLOB,
    submitted REAL,
    arrived REAL,
    label TEXT,
    engine_id INTEGER,
    status TEXT NOT NULL,
    engine_uuid TEXT,
    started REAL,
    completed REAL,
    received REAL,
    retries INTEGER,
    payload_bytes INTEGER,
    data_bytes INTEGER,
    ename TEXT,
    evalue TEXT,
    after BLOB,
    follow BLOB,
    options BLOB,
    traceback TEXT,
    stdout TEXT,
    stderr TEXT,
    outputs BLOB,
    execute_result BLOB,
    payload BLOB,
    payload_frames BLOB,
    data BLOB,
    frames BLOB
);
CREATE INDEX tasks_by_time ON tasks (submitted);
CREATE TABLE engines (
    engine_uuid TEXT PRIMARY KEY,
    engine_id INTEGER,
    host TEXT,
    pid INTEGER,
    changed REAL,
    cause TEXT
);
CREATE TABLE functions (digest BLOB PRIMARY KEY, name TEXT, data BLOB, frames BLOB);
"""
_SECOND = """
CREATE TABLE runs (run INTEGER PRIMARY KEY, key TEXT UNIQUE, cluster TEXT, started REAL);
ALTER TABLE tasks ADD COLUMN run INTEGER NOT NULL DEFAULT 0;
ALTER TABLE engines ADD COLUMN info BLOB;
ALTER TABLE engines ADD COLUMN run INTEGER NOT NULL DEFAULT 0;
CREATE INDEX tasks_pending ON tasks (run) WHERE status = 'pending';
CREATE TABLE payloads (
    msg_id TEXT NOT NULL,
    part INTEGER NOT NULL,  -- 0: the arguments, 1: the result
    data BLOB,
    frames BLOB,
    PRIMARY KEY (msg_id, part)
);
CREATE TRIGGER payloads_go_with_their_task AFTER DELETE ON tasks BEGIN
    DELETE FROM payloads WHERE msg_id = OLD.msg_id;
END;
"""
_THIRD = """
CREATE TABLE journal (
    number INTEGER PRIMARY KEY,
    run INTEGER NOT NULL,
    count INTEGER NOT NULL,  -- of records
    data BLOB NOT NULL  -- msgpack: list of records
);
"""
_FOURTH = "ALTER TABLE tasks ADD COLUMN tags BLOB;"
_FIFTH = "CREATE TABLE absent_clients (client_uuid TEXT PRIMARY KEY);"
# Up to version 4, histories had no size limit by default. One of version 5 that is well above
# the default limit had none either, or a larger one.
_SIXTH = """
ALTER TABLE journal ADD COLUMN version INTEGER NOT NULL DEFAULT 1;
ALTER TABLE runs ADD COLUMN pickle_version INTEGER;
ALTER TABLE runs ADD COLUMN max_bytes INTEGER;
UPDATE runs SET max_bytes = 0 WHERE (SELECT * FROM pragma_user_version) < 5
    OR (SELECT (page_count - freelist_count) * page_size
        FROM pragma_page_count, pragma_freelist_count, pragma_page_size) > 1.05e9;
CREATE TABLE shared_values (key BLOB PRIMARY KEY, data BLOB NOT NULL);
"""
_SHARED_BY_SLICE = """run, client_uuid, queue, name, digest, submitted, arrived, label, tags,
    engine_id, status, engine_uuid, received, retries, ename, evalue, after, follow, options,
    traceback, stdout, stderr, outputs, execute_result, payload_frames, frames"""
_OF_EACH_TASK = "started, completed, payload_bytes, data_bytes, payload, data"
_TASK = """msg_id, client_uuid, queue, name, digest, submitted, arrived, label, engine_id,
    status, engine_uuid, started, completed, received, retries, payload_bytes, data_bytes,
    ename, evalue, after, follow, options, traceback, stdout, stderr, outputs, execute_result,
    payload, payload_frames, data, frames, run, tags"""
_RECORD = """run, msg_id, client_uuid, queue, name, digest, submitted, arrived, label, tags,
    engine_id, status, engine_uuid, started, completed, received, retries, payload_bytes,
    data_bytes, ename, evalue, after, follow, options, traceback, stdout, stderr, outputs,
    execute_result, payload, payload_frames, data, frames"""
# See `protocol.slices.RANGE_CALL`.
_RANGE_CALL = """CAST(x'80032849300a2849' || (range_start + range_step * item.key)
    || x'0a747d742e' AS BLOB)"""
_SPLIT_SLICE = """DELETE FROM slices WHERE msg_id =
    (SELECT msg_id FROM task_rows WHERE rowid <= OLD.rowid ORDER BY rowid DESC LIMIT 1)"""
_NEW_TASK = ", ".join(f"NEW.{name.strip()}" for name in _TASK.split(","))
_OF_SINGLE_RECORD = """task_rows.rowid AS number, task_rows.rowid AS stored_row,
    run, msg_id, client_uuid, queue,
    name, digest, submitted, arrived, label, tags, engine_id, status, engine_uuid, started,
    completed, received, retries, payload_bytes, data_bytes, ename, evalue,
    coalesce((SELECT s.data FROM shared_values AS s WHERE s.key = after), after) AS after,
    coalesce((SELECT s.data FROM shared_values AS s WHERE s.key = follow), follow) AS follow,
    coalesce((SELECT s.data FROM shared_values AS s WHERE s.key = options), options) AS options,
    traceback, stdout, stderr, outputs, execute_result,
    coalesce(payload, (SELECT p.data FROM payloads AS p
        WHERE p.msg_id = task_rows.msg_id AND p.part = 0)) AS payload,
    coalesce(payload_frames, (SELECT p.frames FROM payloads AS p
        WHERE p.msg_id = task_rows.msg_id AND p.part = 0)) AS payload_frames,
    coalesce(data, (SELECT p.data FROM payloads AS p
        WHERE p.msg_id = task_rows.msg_id AND p.part = 1)) AS data,
    coalesce(frames, (SELECT p.frames FROM payloads AS p
        WHERE p.msg_id = task_rows.msg_id AND p.part = 1)) AS frames"""
# The pragma keeps the views of users as they are, so they still read `tasks` and `records`.
_SEVENTH = f"""
DROP VIEW IF EXISTS records;
PRAGMA legacy_alter_table = ON;
ALTER TABLE tasks RENAME TO task_rows;
PRAGMA legacy_alter_table = OFF;
ALTER TABLE task_rows ADD COLUMN count INTEGER;  -- of the tasks in a slice; NULL: one task
CREATE TABLE slices (
    msg_id TEXT NOT NULL UNIQUE,  -- of the first task, and of its row in task_rows
    client TEXT NOT NULL,
    first INTEGER NOT NULL,  -- the number of that task
    range_start INTEGER,  -- of a map over a range, which has no arguments
    range_step INTEGER,
    -- JSON, for each task: started, completed, offset and size of result and of arguments
    items TEXT NOT NULL,
    head BLOB,  -- what each result begins with
    results BLOB,
    arguments BLOB
);
CREATE INDEX slices_by_number ON slices (client, first);
CREATE INDEX sliced_rows_by_time ON task_rows (submitted) WHERE count IS NOT NULL;
CREATE TRIGGER slices_go_with_their_row AFTER DELETE ON task_rows WHEN OLD.count BEGIN
    DELETE FROM slices WHERE msg_id = OLD.msg_id;
END;
CREATE TRIGGER a_deleted_slice_leaves_rows BEFORE DELETE ON slices BEGIN
    INSERT INTO task_rows (rowid, {_TASK}) SELECT number, {_TASK} FROM sliced_records
        WHERE stored_row = (SELECT rowid FROM task_rows WHERE msg_id = OLD.msg_id)
        AND number > stored_row;
    UPDATE task_rows SET count = NULL, ({_OF_EACH_TASK}) = (SELECT {_OF_EACH_TASK}
        FROM sliced_records WHERE stored_row = task_rows.rowid AND number = stored_row)
        WHERE msg_id = OLD.msg_id;
END;
"""
# The casts give columns the affinities that they have in `task_rows`. Without them, comparisons
# with text, which `strftime` returns, are wrong.
_EIGHTH = f"""
ALTER TABLE journal ADD COLUMN extent BLOB;  -- msgpack: see `item_files`
ALTER TABLE task_rows ADD COLUMN peak_memory INTEGER;
DROP VIEW IF EXISTS tasks;
DROP VIEW IF EXISTS records;
DROP VIEW IF EXISTS single_records;
DROP VIEW IF EXISTS sliced_records;
CREATE VIEW single_records AS SELECT {_OF_SINGLE_RECORD}, peak_memory
    FROM task_rows WHERE count IS NULL;
CREATE VIEW sliced_records AS SELECT
    CAST(task_rows.rowid + item.key AS INTEGER) AS number, task_rows.rowid AS stored_row,
    {_SHARED_BY_SLICE}, peak_memory,
    CAST(client || '-' || (first + item.key) AS TEXT) AS msg_id,
    CAST(nullif(json_extract(item.value, '$[0]'), 0) AS REAL) AS started,
    CAST(coalesce(nullif(json_extract(item.value, '$[1]'), 0), received) AS REAL) AS completed,
    CAST(coalesce(json_extract(item.value, '$[5]'), length({_RANGE_CALL})) AS INTEGER)
        AS payload_bytes,
    CAST(length(head) + json_extract(item.value, '$[3]') AS INTEGER) AS data_bytes,
    CASE WHEN digest IS NOT NULL THEN coalesce({_RANGE_CALL}, substr(arguments,
        json_extract(item.value, '$[4]') + 1, json_extract(item.value, '$[5]'))) END AS payload,
    CAST(head || substr(results, json_extract(item.value, '$[2]') + 1,
        json_extract(item.value, '$[3]')) AS BLOB) AS data
    FROM task_rows CROSS JOIN slices USING (msg_id) CROSS JOIN json_each(items) AS item
    WHERE count IS NOT NULL;
CREATE VIEW records AS SELECT number, {_RECORD}, peak_memory FROM single_records
    UNION ALL SELECT number, {_RECORD}, peak_memory FROM sliced_records;
CREATE VIEW tasks AS SELECT {_TASK}, rowid AS rowid, peak_memory FROM task_rows
    WHERE count IS NULL UNION ALL SELECT {_TASK}, number, peak_memory FROM sliced_records;
CREATE TRIGGER tasks_can_be_deleted INSTEAD OF DELETE ON tasks BEGIN
    {_SPLIT_SLICE};
    DELETE FROM task_rows WHERE msg_id = OLD.msg_id;
END;
CREATE TRIGGER tasks_can_be_updated INSTEAD OF UPDATE ON tasks BEGIN
    {_SPLIT_SLICE};
    UPDATE task_rows SET ({_TASK}, peak_memory) = ({_NEW_TASK}, NEW.peak_memory)
        WHERE msg_id = OLD.msg_id;
END;
"""
# Rows up to `last` may still take the room of data that they have lost; see `limits.tighten`.
_NINTH = "CREATE TABLE loose_rows AS SELECT max(rowid) AS last FROM task_rows;"
# A payload with a `file` is that part of one of the `item_files`, and has no `data`. No trigger
# counts new ones, because SQLite would then copy several pages for each.
_TENTH = """
ALTER TABLE payloads ADD COLUMN file INTEGER;
ALTER TABLE payloads ADD COLUMN start INTEGER;
ALTER TABLE payloads ADD COLUMN size INTEGER;
CREATE INDEX payloads_by_file ON payloads (file) WHERE file IS NOT NULL;
CREATE TABLE item_files (file INTEGER PRIMARY KEY, used_bytes INTEGER NOT NULL);
CREATE TRIGGER a_deleted_payload_leaves_its_file AFTER DELETE ON payloads WHEN OLD.file BEGIN
    UPDATE item_files SET used_bytes = used_bytes - OLD.size WHERE file = OLD.file;
    DELETE FROM item_files WHERE file = OLD.file AND used_bytes = 0;
END;
"""
# Views that are older than `slices`, and yet name `task_rows`, with their triggers.
_REDIRECTED = """
SELECT type, name, sql FROM sqlite_master WHERE tbl_name COLLATE NOCASE IN (
    SELECT name FROM sqlite_master WHERE type = 'view' AND instr(sql, '"task_rows"')
    AND rowid < (SELECT rowid FROM sqlite_master WHERE name = 'slices')
) ORDER BY rowid
"""
# Item n migrates from version n to n + 1; version 0 has no tables.
_MIGRATIONS = (
    *(_FIRST, _SECOND, _THIRD, _FOURTH, _FIFTH),
    *(_SIXTH, _SEVENTH, _EIGHTH, _NINTH, _TENTH),
)


def version_of(db: sqlite3.Connection, path: object) -> int:
    """Return the version of the history's table layout; 0 means that it has no tables yet.

    `path` only names the file in the error.

    Raises
    ------
    StoreError
        If a newer parallelz has written the tables.
    """
    (version,) = db.execute("PRAGMA user_version").fetchone()
    if version > VERSION:
        raise StoreError(
            f"a newer parallelz has written {path} (its tables have version {version}, and this"
            f" one supports up to {VERSION}); update parallelz, or move the file away"
        )
    return int(version)


def prepare(db: sqlite3.Connection, path: object) -> None:
    """Create the tables, or migrate older ones; raise StoreError for newer ones."""
    version = version_of(db, path)
    if version == 0:
        db.execute(f"PRAGMA page_size = {PAGE_BYTES}")
        db.execute("PRAGMA auto_vacuum = INCREMENTAL")  # so that it can shrink again
    if version < VERSION:
        steps = "".join(_MIGRATIONS[version:])
        if version == SLICES_VERSION:
            steps += "".join(_repairs_of_views(db))
        db.executescript(f"BEGIN IMMEDIATE; {steps} PRAGMA user_version = {VERSION}; COMMIT;")


def _repairs_of_views(db: sqlite3.Connection) -> Iterator[str]:
    """Yield statements that make the views of users read `tasks` again.

    The third release redirected them to `task_rows`, where they miss the items of maps.
    """
    for kind, name, statement in db.execute(_REDIRECTED).fetchall():
        if kind == "view":
            yield 'DROP VIEW "{}";'.format(name.replace('"', '""'))
        yield statement.replace('"task_rows"', "tasks") + "\n;"  # it may end in a comment
