"""Saved maps whose files only the controller has, on a disk that may hang."""

from __future__ import annotations

import os
import sys
import time

import numpy as np
import psutil
import pytest
from helpers_controllers import TIMEOUT_S, wait_for
from helpers_gate import append

import parallelz
from parallelz import Client, Cluster, ClusterError
from parallelz.client.saved import hosts, saving, transfers
from parallelz.client.saved.saved_map import SavedMap
from parallelz.store import saved_maps
from parallelz.store.saved_requests import PAGE_BYTES, Open, Read

pytestmark = pytest.mark.process


@pytest.fixture
def site(tmp_path, monkeypatch):
    """Yield the client of a cluster that has its own folder of saved maps."""
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "site"))
    with Cluster(1, profile_dir=tmp_path / "p") as rc:
        monkeypatch.setenv("IPYTHONDIR", os.path.join(os.devnull, "laptop"))
        yield rc


@pytest.fixture
def requests(monkeypatch):
    """Return a list that gets the requests for the controller."""
    seen, message_for = [], hosts.message_for
    monkeypatch.setattr(
        hosts, "message_for", lambda each: seen.append(each) or message_for(each)
    )
    return seen


def test_values_travel_in_pages_when_they_are_read(site, requests, monkeypatch, capsys):
    def fetched_bytes():
        return sum(n for each in requests if type(each) is Read for _, _, n in each.ranges)

    items = [os.urandom(n) for n in [*[10, 1000, 20_000] * 100, 2 * PAGE_BYTES]]
    lv = site.load_balanced_view()
    lv.map_sync(lambda _: 1 / 0, items, save_as="x", return_exceptions=True)
    assert site.resubmit("x", function=bytes).get(TIMEOUT_S) == items
    assert len(requests) < 50
    requests.clear()
    monkeypatch.setattr(transfers, "QUIET_S", 0)
    result = site.get_result("x")
    assert result.successful()
    assert fetched_bytes() < 10_000
    assert result[200] == items[200]
    assert fetched_bytes() < PAGE_BYTES
    assert result.get() == items
    assert len(requests) < 15
    assert "Fetching 'x': " in capsys.readouterr().err
    with Client(profile_dir=site.cluster.profile_dir) as other:
        unread = other.get_result("x")
    with monkeypatch.context() as laptop:
        laptop.setattr("parallelz.client.saved.results.is_usable", lambda _: False)
        with pytest.raises(ClusterError, match="still saved on the cluster's host"):
            unread.get()
    assert unread.get() == items


@pytest.mark.filterwarnings("ignore:the controller has not answered", "ignore:tasks wait")
@pytest.mark.posix(reason="it blocks in a named pipe")
def test_a_hung_disk_delays_only_saved_results_and_a_kill_loses_none(tmp_path, monkeypatch):
    def work(length):
        while not (tmp_path / "go").exists():
            time.sleep(0.01)
        append(tmp_path / "runs", "x")
        return np.ones(length)

    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    lengths = [1, 2, 3000, 300_000]
    (tmp_path / "runs").touch()
    with Cluster(1, profile_dir=tmp_path / "p") as rc:
        result = rc.load_balanced_view().map_async(work, lengths, save_as="x")
        (hung := saved_maps.path_of("hung", saved_maps.root())).mkdir()
        os.mkfifo(hung / "map.json")
        request = Open(hosts.own_home(), saved_maps.digest_of_name("hung"))
        rc.connection.ask(hosts.message_for(request), is_read=False)
        with open(hung / "map.json", "w"):  # the controller's thread waits for its content
            (hung / "map.json").unlink()
            (tmp_path / "go").touch()
            wait_for(lambda: (tmp_path / "runs").read_text() == "xxxx")
            assert rc[0].apply_sync(abs, -1) == 1
            assert (result.progress, rc.result_status(result)["completed"]) == (0, [])
            psutil.Process(rc.cluster.controller.pid).kill()
        assert [*map(len, result.get(TIMEOUT_S))] == lengths
    assert [*map(len, parallelz.load("x"))] == lengths
    assert (tmp_path / "runs").read_text() == "xxxx"


@pytest.mark.service
@pytest.mark.usefixtures("ssh_on_path")
def test_a_login_loads_and_deletes_after_the_cluster_has_ended(site, tmp_path):
    lengths = [1, 500, PAGE_BYTES // 4]
    site.load_balanced_view().map_sync(np.ones, lengths, save_as="x")
    site.cluster.stop_cluster_sync()
    there = {
        "host": "there",
        "python": sys.executable,
        "setup": f"export IPYTHONDIR={tmp_path}/site",
    }
    with pytest.raises(KeyError, match="pass host="):
        parallelz.load("x")
    assert [each.sum() for each in parallelz.load("x", **there)] == lengths
    parallelz.delete_saved("x", **there)
    with pytest.raises(KeyError, match="no map is saved as 'x' on there"):
        parallelz.load("x", **there)


def test_a_name_is_taken_after_the_upload_and_requests_may_repeat(site, tmp_path, monkeypatch):
    def twice(ask):
        return lambda request: [ask(request), ask(request)][1]

    def overtake(*_):
        patch.undo()
        assert lv.map_sync(abs, [-2], save_as="x") == [2]

    lv, root = site.load_balanced_view(), tmp_path / "site" / saved_maps.root().name
    about = saved_maps.About("x", "f", 1, None, ordered=True, return_exceptions=False)
    os.utime(saved_maps.create(about, root).parent, (0, 0))  # of a program killed long ago
    monkeypatch.setattr(saving, "through", lambda each: twice(hosts.through(each)))
    with monkeypatch.context() as patch:
        patch.setattr(SavedMap, "add_calls", overtake)
        with pytest.raises(FileExistsError, match="already saved"):
            lv.map_async(abs, [-1], save_as="x")
    assert site.get_result("x").get(TIMEOUT_S) == [2]
    assert [*root.iterdir()] == [saved_maps.path_of("x", root)]
    monkeypatch.setenv("IPYTHONDIR", str(root.parent))
    monkeypatch.setattr(hosts, "ask_here", twice(hosts.ask_here))
    parallelz.delete_saved("x")
    assert not [*root.iterdir()]
