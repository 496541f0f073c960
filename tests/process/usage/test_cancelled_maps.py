"""A cancelled map ends by batches, and each of its tasks still has its own record."""

import contextlib
import sqlite3
import time

import pytest

from parallelz import Cluster, TaskAborted

pytestmark = pytest.mark.process

COUNT = 5000


def test_a_cancelled_map_takes_few_rows_and_shows_every_task(tmp_path):
    with Cluster(n=1, profile_dir=tmp_path) as rc:
        result = rc.load_balanced_view().map_async(lambda _: time.sleep(600), range(COUNT))
        assert result.cancel()
        assert result.wait(60)
        assert result.cancelled()
        statuses = [task["status"] for task in rc.db_query({}, ["status"])]
        assert statuses == ["aborted"] * COUNT
        with rc.cluster.connect_client_sync() as other, pytest.raises(TaskAborted):
            other.get_result(result.msg_ids[-2]).get(60)
        assert rc.resubmit(result.msg_ids[-2]).cancel()
    (path,) = tmp_path.rglob("*.sqlite")
    with contextlib.closing(sqlite3.connect(path)) as db:
        assert db.execute("SELECT count(*) FROM task_rows").fetchone()[0] < COUNT / 20
