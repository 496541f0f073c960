"""SQL that users wrote against the documented tables keeps giving the same answers."""

from __future__ import annotations

import contextlib
import sqlite3

import pytest
from helpers_releases import RELEASES, for_each_release, restored_profile

from parallelz.store.recorder import fold_journal
from parallelz.store.sqlite import schema
from parallelz.store.sqlite.store import SqliteStore

RECENT = "completed > strftime('%s', '2020-01-01')"
QUERIES = [
    "SELECT name, count(*), round(avg(completed - started), 6) FROM tasks WHERE status = 'ok'"
    " GROUP BY name",
    f"SELECT msg_id FROM tasks WHERE {RECENT}",
    f"SELECT count(*) FROM records WHERE {RECENT}",
    "SELECT count(*) FROM tasks WHERE started BETWEEN '1e9' AND strftime('%s', '2100-01-01')",
    "SELECT date(started, 'unixepoch') AS day, count(*) FROM tasks GROUP BY day",
    "SELECT count(*) FROM tasks WHERE data_bytes > '10' AND payload_bytes > '10'",
    "SELECT count(*) FROM tasks WHERE engine_id = '0' AND retries = '0' AND run = '1'",
    "SELECT msg_id, ename, evalue FROM tasks WHERE status <> 'ok'",
    "SELECT msg_id FROM tasks ORDER BY completed - started DESC, msg_id LIMIT 5",
    "SELECT msg_id FROM tasks WHERE rowid > '10' ORDER BY rowid DESC LIMIT 100",
    "SELECT msg_id FROM tasks WHERE json_extract(CAST(tags AS TEXT), '$.run') = 7",
    "SELECT host, count(*) FROM tasks JOIN engines USING (engine_uuid) GROUP BY host",
    f"SELECT cluster, count(*) FROM runs LEFT JOIN tasks USING (run) WHERE {RECENT} GROUP BY 1",
    "SELECT f.name, count(*) FROM functions AS f JOIN tasks USING (digest) GROUP BY digest",
    "SELECT name, part FROM tasks JOIN payloads USING (msg_id)",
    "SELECT msg_id, payload, data FROM records",
    "SELECT msg_id, rank() OVER (PARTITION BY name ORDER BY started) FROM tasks",
    "SELECT DISTINCT typeof(started), typeof(completed), typeof(data_bytes) FROM tasks",
]
OWN = """
CREATE VIEW usage AS SELECT count(*) FROM tasks;
CREATE VIEW "my ""records\"\"" AS SELECT count(*) FROM records;
CREATE VIEW both_counts AS SELECT * FROM usage, "my ""records\"\"";
CREATE TABLE notes (msg_id TEXT, note TEXT);
INSERT INTO notes VALUES ('a', 'kept');
"""


@pytest.fixture
def path(release, tmp_path):
    return restored_profile(release, tmp_path) / "parallelz.sqlite"


def connected(path):
    return contextlib.closing(sqlite3.connect(path, isolation_level=None))


def migrate(path):
    with contextlib.closing(SqliteStore(path)) as store:
        fold_journal(store)


def as_plain_tables(db):
    """Return a copy in which tasks and records are tables, as tasks were in 0.1.0-1."""
    plain = sqlite3.connect(":memory:")
    types = {name: kind for _, name, kind, *_ in db.execute("PRAGMA table_info(task_rows)")}
    types |= {"rowid": "INTEGER", "part": "INTEGER"}
    for table in ("tasks", "records", "engines", "functions", "runs", "payloads"):
        rows = db.execute(f"SELECT * FROM {table}")
        columns = [f"{name} {types.get(name, '')}" for name, *_ in rows.description]
        plain.execute(f"CREATE TABLE {table} ({', '.join(columns)})")
        plain.executemany(f"INSERT INTO {table} VALUES ({', '.join('?' * len(columns))})", rows)
    return contextlib.closing(plain)


def answer(db, query):
    return sorted(db.execute(query), key=repr)


@for_each_release
def test_queries_answer_as_on_plain_tables(path):
    migrate(path)
    with connected(path) as db, as_plain_tables(db) as plain:
        for query in QUERIES:
            assert answer(db, query) == answer(plain, query) != [], query


@for_each_release
def test_a_migration_keeps_every_value(path):
    with connected(path) as db:
        db.execute("DELETE FROM journal")
        rows = db.execute("SELECT * FROM records")
        columns = ", ".join(name for name, *_ in rows.description)
        before = sorted(rows)
    migrate(path)
    with connected(path) as db:
        assert sorted(db.execute(f"SELECT {columns} FROM records")) == before


@for_each_release
def test_changes_reach_the_same_tasks_as_on_plain_tables(path):
    migrate(path)
    changes = [
        f"UPDATE tasks SET label = 'seen' WHERE name = 'echo' AND {RECENT}",
        f"DELETE FROM tasks WHERE msg_id NOT IN (SELECT msg_id FROM tasks WHERE {RECENT})",
        "DELETE FROM tasks WHERE name = 'abs' AND msg_id LIKE '%7' AND data_bytes < '1000'",
    ]
    with connected(path) as db, as_plain_tables(db) as plain:
        for change in changes:
            db.execute(change), plain.execute(change)
            assert answer(db, "SELECT * FROM tasks") == answer(plain, "SELECT * FROM tasks")


@for_each_release
def test_own_views_indexes_and_tables_survive(path):
    with connected(path) as db:
        has_slices = schema.version_of(db, path) >= schema.SLICES_VERSION
        table = "task_rows" if has_slices else "tasks"
        db.executescript(f"{OWN} CREATE INDEX by_name ON {table} (name);")
    migrate(path)
    with connected(path) as db:
        (count,) = db.execute("SELECT count(*) FROM tasks").fetchone()
        assert answer(db, "SELECT * FROM both_counts, notes") == [(count, count, "a", "kept")]
        assert "task_rows" not in str(
            answer(db, "SELECT sql FROM sqlite_schema WHERE name = 'usage'")
        )
        assert "by_name" in str(
            answer(db, "EXPLAIN QUERY PLAN SELECT * FROM tasks WHERE name = 'f'")
        )
        assert answer(db, "PRAGMA integrity_check") == [("ok",)]


def test_views_that_the_third_release_redirected_are_repaired(tmp_path):
    (release,) = (each for each in RELEASES if each.name == "0.1.0-2")
    path = restored_profile(release, tmp_path) / "parallelz.sqlite"
    views = "SELECT name, sql FROM sqlite_schema WHERE tbl_name LIKE 'my%'"
    with connected(path) as db:
        db.executescript("""
            CREATE VIEW "my ""old\"\"" AS SELECT name FROM tasks -- all of them
            ;CREATE TRIGGER mine INSTEAD OF DELETE ON "my ""old\"\""
                BEGIN DELETE FROM tasks; END;
        """)
        before = answer(db, views)
        as_released = (schema._SIXTH + schema._SEVENTH).replace("table = ON", "table = OFF")
        db.executescript(f"{as_released} PRAGMA user_version = 7;")
        assert answer(db, views) != before
        meant = 'CREATE VIEW my_new AS SELECT count FROM "task_rows"'
        db.execute(meant)
    migrate(path)
    with connected(path) as db:
        assert answer(db, views) == sorted([*before, ("my_new", meant)], key=repr)
