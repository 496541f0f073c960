"""A map over SSH, when hosts are down at its start or get lost."""

from __future__ import annotations

import os
import socket
import time

import psutil
import pytest

import parallelz
from parallelz.pool import own_cluster

pytestmark = [pytest.mark.service, pytest.mark.usefixtures("ssh_on_path")]


@pytest.fixture
def on(tmp_path):
    def options(*hosts):
        hosts = {"hosts": dict.fromkeys(hosts, 1)}
        return {"engines": "ssh", "launcher_options": hosts, "profile_dir": tmp_path / "p"}

    return options


@pytest.mark.parametrize("n", [1, 2])  # one engine would fit on the first host
def test_a_map_begins_without_a_host_that_is_down(on, n):
    with pytest.warns(parallelz.ClusterWarning, match="without some hosts: down: "):
        assert parallelz.map(abs, [-1, -2], n=n, cluster_options=on("down", "there")) == [1, 2]


def test_a_map_begins_without_a_host_that_never_answers(on, monkeypatch):
    monkeypatch.setattr(own_cluster, "HOSTS_PATIENCE_S", 0.5)
    with socket.create_server(("127.0.0.1", 0)) as mute:
        options = on(f"127.0.0.1:{mute.getsockname()[1]}", "there")
        with pytest.warns(parallelz.ClusterWarning, match=r"no answer yet from 127\.0\.0\.1"):
            assert parallelz.map(abs, [-1, -2], cluster_options=options) == [1, 2]


def test_a_spare_host_replaces_one_that_never_answers(on):
    with socket.create_server(("127.0.0.1", 0)) as mute:
        options = on(f"127.0.0.1:{mute.getsockname()[1]}", "there")
        with pytest.warns(parallelz.ClusterWarning, match=r"hosts: 127\.0\.0\.1.*timed out"):
            assert parallelz.map(abs, [-1, -2], n=1, cluster_options=options) == [1, 2]


def test_a_map_raises_if_no_host_is_left(on):
    with pytest.raises(parallelz.ClusterError, match="Connection refused"):
        parallelz.map(abs, [-1], cluster_options=on("down"))


def test_only_a_cached_map_repeats_the_item_of_a_broken_login(on, tmp_path):
    def breaking(name):
        """Yield an item, whose first run kills its own login."""
        (login,) = (p for p in psutil.Process().children(recursive=True) if p.name() == "ssh")
        yield login.pid, str(tmp_path / name)

    def work(item):
        try:
            os.mkdir(item[1])
        except FileExistsError:
            return "repeated"
        os.kill(item[0], 9)
        return time.sleep(100)

    cache = tmp_path / "cache"
    with parallelz.using(**on("there")):
        with pytest.warns(parallelz.ParallelzWarning) as told:
            assert [*parallelz.imap(work, breaking("a"), cache=cache)] == ["repeated"]
        assert any("repeats the items" in str(each.message) for each in told)
        with pytest.raises(parallelz.EngineError, match="retries="):
            parallelz.map(work, breaking("b"), cache=cache, retries=0)
