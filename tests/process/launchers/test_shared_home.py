"""Two hosts, each in its own namespaces, use one profile."""

import os
import sys

import pytest
from helpers_controllers import wait_for
from helpers_hosts import network_of, obstacle

from parallelz import settings
from parallelz.launch import cluster_file

pytestmark = [pytest.mark.service, pytest.mark.process, pytest.mark.slow]

LEAVE_A_CLUSTER = """
import sys, parallelz
options = {"profile_dir": sys.argv[1], "controller_ip": "*", "shutdown_atexit": False}
cluster = parallelz.Cluster(1, **options)
with cluster.start_and_connect_sync() as rc:
    result = rc[0].apply_async(pow, 2, 10)
    result.get(60)
    rc.hub_history()  # waits until it is recorded
    print(result.msg_ids[0])
"""
TIMELINE = """
import os, sys
from parallelz.cli.ipclusterz import main
sys.addaudithook(lambda event, args: event == "sqlite3.connect" and os._exit(99))
sys.exit(main(["timeline", "trace.json", "--profile-dir", sys.argv[1]]))
"""
TAKE_OVER = """
import sys, parallelz
with parallelz.Cluster(1, profile_dir=sys.argv[1]) as rc:
    print(repr(rc.cluster.cluster_id), rc.get_result(sys.argv[2]).get(60))
"""


def test_another_host_asks_a_live_cluster_and_inherits_from_a_dead_one(tmp_path):
    if reason := obstacle():
        if "root" not in reason and os.environ.get("PARALLELZ_REQUIRE_SERVICES"):
            pytest.fail(reason)
        pytest.skip(reason)
    profile = tmp_path / "profile"
    with network_of(tmp_path, ["node17", "login2"]) as network:
        node, login = network.hosts
        task_id = node.run(sys.executable, "-c", LEAVE_A_CLUSTER, str(profile)).strip()
        facts = cluster_file.read(settings.cluster_file(profile, ""))
        assert facts.is_running  # only the controller holds the lock now
        assert "Wrote 1 task" in login.run(sys.executable, "-c", TIMELINE, str(profile))
        node.close()
        wait_for(lambda: not facts.is_running)
        assert login.run(sys.executable, "-c", TAKE_OVER, str(profile), task_id) == "'' 1024\n"
