"""Advised commands name the cluster in question, and refusals say how to go on."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from parallelz import Client, Cluster, ClusterError, settings
from parallelz.launch import cluster_file
from parallelz.protocol.connection import ConnectionInfo
from parallelz.protocol.messages import PROTOCOL_VERSION
from parallelz.system.processes.own_process import quoted_for_user
from parallelz.transport import advice
from parallelz.transport.login.greeting import OWN_PYTHON, Greeting

NEWER_ENGINES = """
import parallelz.protocol.messages, runpy
parallelz.protocol.messages.PROTOCOL_VERSION += 1
runpy.run_module("parallelz.cli.ipenginez", run_name="__main__")
"""


@pytest.fixture(autouse=True)
def _own_profiles(tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))


@pytest.mark.parametrize(
    ("profile", "cluster_id", "flags"),
    [
        ("default", "", ""),
        ("default", "2", " --cluster-id=2"),
        ("trial", "", " --profile=trial"),
        ("trial", "b", " --profile=trial --cluster-id=b"),
    ],
)
def test_a_second_start_names_the_running_cluster(profile, cluster_id, flags):
    directory = settings.profile_dir(profile)
    socket_dir = cluster_file.establish(directory, cluster_id)
    try:
        with pytest.raises(cluster_file.ClusterRunning, match=f"`ipclusterz stop{flags}`"):
            cluster_file.establish(directory, cluster_id)
    finally:
        cluster_file.release(directory, cluster_id, socket_dir=socket_dir)


def test_advice_for_another_host_names_the_directory(tmp_path):
    directory = tmp_path / "my runs" / "profile_default"
    flag = quoted_for_user(f"--profile-dir={directory}")
    text = cluster_file.ClusterFacts("b", str(directory), "node17", "", None).how_to_end()
    assert f"node17 and run `ipclusterz stop {flag} --cluster-id=b`" in text
    assert f"`ipclusterz clean --force {flag}`" in text


@pytest.mark.parametrize("origin", ["copy.json", "tcp://head:5123", "head"])
def test_no_profile_is_guessed_for_a_copied_file_or_an_address(origin):
    info = ConnectionInfo(cluster_id="b", role="client", token="", host="head", host_id="")
    text = advice.how_to_stop(info, origin)
    assert "`ipclusterz stop --profile-dir=DIRECTORY --cluster-id=b` on head" in text


def test_other_refusals_get_no_advice_on_upgrades():
    assert advice.explained_refusal("its token is wrong") == "its token is wrong"


def test_a_host_with_another_release_must_keep_it_for_its_cluster():
    greeting = Greeting("python", OWN_PYTHON, "0.2.0", PROTOCOL_VERSION)
    with pytest.raises(ClusterError, match=r"do not upgrade.*python=.*parallelz\.load"):
        greeting.check("login")


@pytest.mark.process
@pytest.mark.slow
def test_an_older_cluster_tells_clients_and_engines_how_to_go_on(monkeypatch):
    with Cluster(n=1, profile="trial", cluster_id="b", store="none"):
        with monkeypatch.context() as patch:
            patch.setattr("parallelz.transport.peer.PROTOCOL_VERSION", PROTOCOL_VERSION + 1)
            stop = "`ipclusterz stop --profile=trial --cluster-id=b`"
            with pytest.raises(ClusterError, match=rf"parallelz\.load.*{stop}.*resubmit"):
                Client(profile="trial", cluster_id="b")
        command = [sys.executable, "-c", NEWER_ENGINES, "--profile=trial", "--cluster-id=b"]
        refused = subprocess.run(command, capture_output=True, text=True, check=False)
        assert re.search(r"parallelz\.load.*resubmit", refused.stdout + refused.stderr)
