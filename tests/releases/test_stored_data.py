"""What a release has stored opens whole today."""

from __future__ import annotations

import contextlib
import gzip
import json
import shlex
import sqlite3
from pathlib import Path

import pytest
from helpers_postgres import PostgresServer, new_database
from helpers_releases import (
    assert_same_as_release,
    copy_private,
    for_each_release,
    restored_profile,
)

from parallelz import Cluster, NotRecorded
from parallelz.cli.ipclusterz import main as ipclusterz
from parallelz.store.sqlite import SqliteStore

pytestmark = for_each_release


@pytest.mark.process
def test_profile_history_journal_and_pickled_results(release: Path, tmp_path: Path) -> None:
    cluster = Cluster(profile_dir=restored_profile(release, tmp_path))
    with cluster as rc:
        assert (cluster.engine_timeout, rc[:].pull("greeting", block=True)) == (145, ["hello"])
        lv = rc.load_balanced_view()
        with lv.temp_flags(labels=["kept"], resources={"licence": 1}):
            assert lv.apply_sync(abs, -1) == 1
        assert_same_as_release(rc, release / "sqlite")


def test_migrated_tables_are_those_of_a_new_history(release: Path, tmp_path: Path) -> None:
    def tables(path: Path) -> list[tuple[str]]:
        SqliteStore(path).close()
        with contextlib.closing(sqlite3.connect(path)) as db:
            return db.execute("SELECT sql FROM sqlite_schema ORDER BY name").fetchall()

    old = restored_profile(release, tmp_path) / "parallelz.sqlite"
    assert tables(old) == tables(tmp_path / "new")


@pytest.mark.service
def test_postgresql_history(
    release: Path, tmp_path: Path, postgres_server: PostgresServer
) -> None:
    import psycopg

    stored, profile = release / "postgresql", tmp_path / "profile"
    profile.mkdir()
    is_signed = (stored / "history.key").exists()
    if is_signed:
        copy_private(stored / "history.key", profile / "security")
    with new_database(postgres_server) as url:
        with psycopg.connect(url) as db:
            db.execute(gzip.decompress((stored / "history.sql.gz").read_bytes()))
        with Cluster(n=1, profile_dir=profile, store=url) as rc:
            if not is_signed:
                (task,) = json.loads((stored / "tasks-stop.json").read_text())["ids"]["first"]
                with pytest.raises(NotRecorded, match="run: ipclusterz adopt"):
                    rc.resubmit(task)
                with pytest.raises(PermissionError) as refused:
                    rc.get_result(task).get(60)
                command = shlex.split(refused.value.evalue.partition("run: ipclusterz")[2])
                assert ipclusterz(command) == 0
            assert_same_as_release(rc, stored)
