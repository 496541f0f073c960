"""All uses of SSH work with what users have in their configuration, with a real server."""

import contextlib
import os
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest
from helpers_controllers import TIMEOUT_S, wait_for
from helpers_sshd import running_sshd

from parallelz import Client, Cluster, ClusterError

pytestmark = [
    pytest.mark.service,
    pytest.mark.usefixtures("sshd"),  # skips if there is none
    pytest.mark.filterwarnings("ignore:the controller has not answered:UserWarning"),
]

ENGINES = {"engines": "ssh", "launcher_options": {"hosts": {"there": 1}}}
CONTROLLER = {"controller": "ssh", "controller_launcher_options": {"host": "there"}}


@contextlib.contextmanager
def configured(tmp_path, monkeypatch, client="", server=""):
    """Run a server, and let `ssh` use these lines of configuration for it."""
    with running_sshd(tmp_path, server) as running:
        with (tmp_path / "ssh_config").open("a") as file:
            file.write(client)
        monkeypatch.setenv("PATH", f"{running.path}:{os.environ['PATH']}")
        yield running


@pytest.fixture
def control_path():
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:  # short enough for a socket
        yield Path(directory, "master")


@contextlib.contextmanager
def second_factor_login(server, control_path):
    """Open a master connection, and refuse all further logins, as a second factor would."""
    keys = server.directory / "authorized_keys"
    keys.write_text((server.directory / "key.pub").read_text())
    command = ["ssh", "-N", "-oControlPersist=no", "there"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as master:
        try:
            wait_for(control_path.exists)
            keys.write_text("")
            yield master
        finally:
            master.terminate()


def test_settings_for_interactive_logins_do_no_harm(tmp_path, monkeypatch, control_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        lines = f"""
            RemoteCommand tmux attach
            RequestTTY force
            IgnoreUnknown SessionType,StdinNull,ForkAfterAuthentication
            SessionType none
            StdinNull yes
            ForkAfterAuthentication yes
            AddressFamily inet
            LocalForward 127.0.0.1:{port} 127.0.0.1:{port}
            RemoteForward {port} 127.0.0.1:{port}
            ExitOnForwardFailure yes
            ControlMaster auto
            ControlPath {control_path}
            ControlPersist 10m
        """
        with configured(tmp_path, monkeypatch, lines, "AddressFamily inet"):
            cluster = Cluster(profile_dir=tmp_path / "p", **ENGINES, **CONTROLLER)
            with cluster, Client(cluster.client_connection_file, sshserver="there") as rc:
                assert rc[:].apply_sync(pow, 2, 3) == [8]
            assert not control_path.exists()  # no master stays behind


def test_all_logins_use_the_master_connection_and_its_successor(
    tmp_path, monkeypatch, control_path, caplog
):
    lines = f"ControlMaster auto\nControlPath {control_path}\nControlPersist 10m\n"
    with configured(tmp_path, monkeypatch, lines) as server, contextlib.ExitStack() as logins:
        first = logins.enter_context(second_factor_login(server, control_path))
        cluster = Cluster(profile_dir=tmp_path / "p", **ENGINES, **CONTROLLER)
        with cluster, Client(cluster.client_connection_file, sshserver="there") as rc:
            assert rc[:].apply_sync(pow, 2, 3) == [8]
            assert "broke" not in caplog.text
            first.terminate()
            first.wait(TIMEOUT_S)
            second = logins.enter_context(second_factor_login(server, control_path))
            wait_for(lambda: rc.ids == [1])
            assert rc[1].apply_async(pow, 2, 4).get(TIMEOUT_S) == 16
        assert second.poll() is None  # it is the user's


def test_engines_whose_tunnel_is_refused_say_so(tmp_path, monkeypatch):
    with (
        configured(tmp_path, monkeypatch, server="AllowStreamLocalForwarding no"),
        pytest.raises(ClusterError, match="forwarding failed; use the option tunnel=False"),
        Cluster(profile_dir=tmp_path / "p", **ENGINES),
    ):
        pass
