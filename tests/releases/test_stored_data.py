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
from helpers_store import SIGNER, map_submission

from parallelz import Cluster, ClusterError, NotRecorded
from parallelz.cli.ipclusterz import main as ipclusterz
from parallelz.launch import cluster_file
from parallelz.options.history import HistoryOptions
from parallelz.store.interface import Run
from parallelz.store.query import KEYS
from parallelz.store.sqlite.reader import EndedTasks, SqliteReader
from parallelz.store.sqlite.store import SqliteStore
from parallelz.transport.security import read_secrets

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


def test_a_new_run_expects_no_engine_whose_loss_is_missing(
    release: Path, tmp_path: Path
) -> None:
    path = restored_profile(release, tmp_path) / "parallelz.sqlite"
    with contextlib.closing(sqlite3.connect(path)) as db, db:
        assert db.execute("UPDATE engines SET cause = ''").rowcount
    with contextlib.closing(SqliteStore(path)) as store:
        store.begin_run(Run("today", "cluster"), 0.0)
        assert store.restore().engines == []


def test_migrated_tables_are_those_of_a_new_history(release: Path, tmp_path: Path) -> None:
    def tables(path: Path) -> list[tuple[str]]:
        SqliteStore(path).close()
        with contextlib.closing(sqlite3.connect(path)) as db:
            return db.execute("SELECT sql FROM sqlite_schema ORDER BY name").fetchall()

    old = restored_profile(release, tmp_path) / "parallelz.sqlite"
    assert tables(old) == tables(tmp_path / "new")


def test_readers_need_no_migration(release: Path, tmp_path: Path) -> None:
    profile = restored_profile(release, tmp_path)
    before = (profile / "parallelz.sqlite").read_bytes()
    reader = SqliteReader(profile / "parallelz.sqlite")
    _, stopped = reader.runs()
    assert reader.query({"label": "night"}, list(KEYS), run=stopped.number)
    assert EndedTasks(reader, stopped, ["msg_id", "started"], 1000).read()
    for run in ("1", "2"):  # the tasks of the latest run are all in the journal
        trace = tmp_path / f"{run}.json"
        assert (
            ipclusterz(["timeline", str(trace), "--run", run, f"--profile-dir={profile}"]) == 0
        )
        assert "fibonacci" in trace.read_text()
    assert (profile / "parallelz.sqlite").read_bytes() == before


def test_a_history_keeps_the_size_limit_of_its_release(release: Path, tmp_path: Path) -> None:
    path = restored_profile(release, tmp_path) / "parallelz.sqlite"
    with contextlib.closing(SqliteStore(path)) as store:
        store.begin_run(Run("today", "cluster"), 0.0)
        limit = store.settle_limits(HistoryOptions()).bytes_max
    assert limit == (None if release.name == "0.1.0-1" else 10**9)


def test_connection_files(release: Path, tmp_path: Path) -> None:
    for file in release.glob("profile/security/ipcontrollerz-*.json"):
        copy_private(file, tmp_path / "security")
    secrets = read_secrets(tmp_path, "")
    for role in ("client", "engine"):
        written = json.loads((tmp_path / f"security/ipcontrollerz-{role}.json").read_text())
        assert secrets.infos[role].token == written["token"]


def test_cluster_file(release: Path, tmp_path: Path) -> None:
    path = copy_private(release / "profile/security/cluster.json", tmp_path)
    facts = cluster_file.read(path)
    (engines,) = facts.engine_sets.values()
    assert (engines.options.labels, engines.options.memory_limit) == (("kept",), 4 * 10**9)
    assert (facts.store, facts.version) == ("sqlite", cluster_file.VERSION)

    newer = {"version": cluster_file.VERSION + 1, "owner": "something else"}
    path.write_text(json.dumps(json.loads(path.read_text()) | newer))
    with pytest.raises(ClusterError, match="a newer parallelz has written"):
        cluster_file.read(path)


@pytest.mark.service
def test_postgresql_history(
    release: Path, tmp_path: Path, postgres_server: PostgresServer
) -> None:
    import psycopg

    from parallelz.store.postgres.store import PostgresStore

    stored, profile = release / "postgresql", tmp_path / "profile"
    profile.mkdir()
    is_signed = (stored / "history.key").exists()
    if is_signed:
        copy_private(stored / "history.key", profile / "security")
    with new_database(postgres_server) as url:
        with psycopg.connect(url) as db:
            db.execute(gzip.decompress((stored / "history.sql.gz").read_bytes()))
            db.execute("CREATE VIEW public.mine AS SELECT * FROM parallelz.tasks")
            (table,) = db.execute("SELECT to_regclass('parallelz.task_rows')::text").fetchone()
            db.execute(f"CREATE INDEX by_name ON {table or 'parallelz.tasks'} (name)")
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
            count = len(rc.hub_history())
        with psycopg.connect(url) as db:
            assert db.execute("SELECT count(*) FROM public.mine").fetchone() == (count,)
            # A release with that table has stored slices, which are one row for many tasks.
            rows = db.execute(
                f"SELECT * FROM {table or 'parallelz.tasks'} ORDER BY seq"
            ).fetchall()
            db.execute("DROP VIEW public.mine")
        with contextlib.closing(PostgresStore(url, SIGNER)) as store:
            store.apply([map_submission(0, [b"item"] * 5)])
        with psycopg.connect(url) as db:
            *old, new = db.execute("SELECT * FROM parallelz.task_rows ORDER BY seq").fetchall()
            assert (old, b"item" * 5 in new) == (rows, True)
            assert db.execute("SELECT count(*) FROM parallelz.tasks").fetchone() == (count + 5,)
