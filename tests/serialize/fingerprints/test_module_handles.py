"""What the cache makes of a connection or `os.environ` at the top of the user's module."""

import contextlib
import json
import os
import sqlite3

import pytest

from parallelz.serialize.fingerprints.agreement import digest_of_part
from parallelz.serialize.fingerprints.values import ValueHasher


@pytest.fixture
def database(tmp_path):
    with contextlib.closing(sqlite3.connect(tmp_path / "runs.db")) as connection:
        connection.execute("create table run (energy)")
        yield connection


def names_behind(value):
    hasher = ValueHasher(repr)
    hasher.digest(value, "lab.database", is_lenient=True)
    return {os.path.basename(text) for text in hasher.texts} - {"Connection"}


def test_a_connection_names_its_files(database, tmp_path):
    database.execute("attach ? as earlier", [str(tmp_path / "old.db")])
    database.execute("attach ':memory:' as scratch")
    database.row_factory = lambda cursor, row: None
    assert names_behind(database) == {"runs.db", "old.db"}


def test_a_write_ahead_log_counts_only_if_it_has_changes(database, tmp_path):
    database.executescript("pragma journal_mode=wal; select * from run")
    assert (tmp_path / "runs.db-wal").exists()
    assert names_behind(database) == {"runs.db"}
    database.executescript("insert into run values (1)")
    assert names_behind(database) == {"runs.db", "runs.db-wal"}


def test_an_open_transaction_stays_open(database):
    database.execute("insert into run values (1)")
    assert "runs.db" in names_behind(database)
    database.rollback()
    assert database.execute("select * from run").fetchall() == []


@pytest.mark.parametrize(
    "spoil",
    [
        lambda database: database.close(),
        lambda database: database.set_authorizer(lambda *_: sqlite3.SQLITE_DENY),
        lambda database: setattr(database, "text_factory", bytearray),
        lambda database: setattr(database, "text_factory", json.loads),
    ],
)
def test_a_connection_that_cannot_be_asked_is_no_error(database, spoil):
    spoil(database)
    assert names_behind(database) == set()


def test_an_imported_environ_agrees_although_engines_add_variables(monkeypatch):
    def digests():
        return [digest_of_part(label, os.environ) for label in ("lab.environ", "lab.options")]

    imported, renamed = digests()
    monkeypatch.setenv("ONLY_ON_ENGINES", "1")
    assert digests()[0] == imported
    assert digests()[1] != renamed  # the variables that code reads through it are not known
