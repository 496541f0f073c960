"""What is run where, by the launcher ssh."""

from __future__ import annotations

import shlex
import subprocess
from pathlib import Path
from typing import Any

import pytest

from parallelz.engine.options import EngineOptions
from parallelz.errors import ClusterError
from parallelz.launch.launcher import LaunchContext
from parallelz.launch.ssh.engines import (
    LOGGED_IN,
    HostEngines,
    SSHEngines,
    chosen_hosts,
    remote_command,
    server_of,
)
from parallelz.options.option import PRIVATE_VARIABLE

pytestmark = pytest.mark.posix(reason="Windows has only the local launcher")

HOSTS = {"a": 2, "me@b:2222": [3, ["--labels=gpu"]]}


def script(socket_path: str = "", **options: Any) -> str:
    """Return what `sh -c` gets on a host."""
    made = SSHEngines.check({"hosts": HOSTS, "python": "python3", **options})
    command, _ = remote_command(made, HostEngines("a", 2), EngineOptions(), socket_path)
    *before, text = shlex.split(command)
    assert before == ["exec", "sh", "-c"]
    greeting = f"echo '{LOGGED_IN}'; "
    assert greeting in text
    return text.partition(greeting)[2]


def test_hosts_are_filled_in_their_order() -> None:
    options = SSHEngines.check({"hosts": HOSTS})
    assert chosen_hosts(options, 5) == [("a", 2, ()), ("me@b:2222", 3, ("--labels=gpu",))]
    assert chosen_hosts(options, 3) == [("a", 2, ()), ("me@b:2222", 1, ("--labels=gpu",))]
    assert chosen_hosts(options, 1) == [("a", 1, ())]
    with pytest.raises(ClusterError, match="have room for 5 engines, not for 6"):
        chosen_hosts(options, 6)


def test_the_socket_of_the_tunnel_is_removed_at_the_end() -> None:
    assert script("/tmp/x.sock").endswith("; code=$?; rm -f /tmp/x.sock; exit $code")


def test_options_of_engines_and_of_the_host_are_told() -> None:
    options = SSHEngines.check({"hosts": HOSTS, "python": "python3"})
    host = chosen_hosts(options, 5)[1]
    _, first = remote_command(options, host, EngineOptions(restart=False))
    told = shlex.split(first.decode())
    assert told[-4:] == ["-n", "3", "--options", '{"labels":["gpu"],"restart":false}']


def test_variables_are_read_by_the_shell_and_are_in_no_command(tmp_path: Path) -> None:
    odd = 'it\'s \\ "$HOME"\n\nn=é `x`\n'
    program = tmp_path / "python"
    program.write_text("#!/bin/sh\nenv -0 > found; cat > rest")
    program.chmod(0o755)
    options = SSHEngines.check(
        {
            "hosts": HOSTS,
            "python": str(program),
            "directory": str(tmp_path),
            "environment": {"A": odd, "n": "1"},
            "setup": "export A=else B=2",
        }
    )
    engine = EngineOptions(startup_code="secret = 1\n")
    command, first = remote_command(options, HostEngines("a", 2), engine)
    assert "it's" not in command
    assert "secret" not in command
    subprocess.run(command, shell=True, input=first + b"orders\n", check=True, timeout=60)
    found = dict(
        each.split("=", 1) for each in (tmp_path / "found").read_text().split("\0") if each
    )
    assert (found["A"], found["B"], found["n"]) == (odd, "2", "1")
    assert "secret = 1" in found[PRIVATE_VARIABLE]
    assert (tmp_path / "rest").read_text() == "orders\n"


def test_a_host_may_name_user_and_port() -> None:
    options = SSHEngines.check({"hosts": HOSTS, "user": "you", "port": 22, "args": ["-J", "x"]})
    assert server_of(options, "a")[:2] == ("you@a", 22)
    assert server_of(options, "me@b:2222")[:2] == ("me@b", 2222)
    command = server_of(options, "a").command("-N")
    assert command[:3] == ["ssh", "-J", "x"]
    assert command[-4:] == ["-p", "22", "-N", "you@a"]


@pytest.mark.parametrize("user", ["LAB\\ada", "ada@lab.org", "a.b-c_d", "Ada Lovelace"])
def test_usual_names_of_users_and_hosts_are_accepted(user: str) -> None:
    for host in ("node-1.lab.org", "fe80::1%eth0", "gate+node"):
        options = SSHEngines.check({"hosts": {host: 1}, "user": user})
        assert server_of(options, host).host == f"{user}@{host}"


@pytest.mark.parametrize(("version", "count"), [("7.4p1", 0), ("8.0p1", 1), ("10.0p2", 4)])
def test_an_old_ssh_gets_only_options_that_it_knows(
    version: str, count: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "ssh").write_text(f"#!/bin/sh\necho 'OpenSSH_{version}, OpenSSL 3.0' >&2\n")
    (tmp_path / "ssh").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    command = " ".join(server_of(SSHEngines.check({"hosts": HOSTS}), "a").command())
    newer = ("RemoteCommand", "SessionType", "StdinNull", "ForkAfterAuthentication")
    assert [name for name in newer if name in command] == list(newer[:count])


def test_as_many_as_there_is_room_for_are_the_default() -> None:
    assert SSHEngines.default_count({"hosts": HOSTS}) == 5


def test_the_controller_need_not_listen_if_there_are_tunnels() -> None:
    assert not SSHEngines.needs_network({"hosts": HOSTS})
    assert SSHEngines.needs_network({"hosts": HOSTS, "tunnel": False})


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({}, "needs hosts"),
        ({"hosts": {"a": 0}}, "cannot start 0 engines on 'a'"),
        ({"hosts": {"a": "many"}}, "cannot use its option hosts"),
        ({"hosts": {"-oProxyCommand=rm": 1}}, "is not a server to log in to"),
        ({"hosts": {"me@-oProxyCommand=x": 1}}, "is not a server to log in to"),
        ({"hosts": {"a`id`": 1}}, "is not a server to log in to"),
        ({"hosts": {"$(id)@a": 1}}, "is not a server to log in to"),
        ({"hosts": {"a:70000": 1}}, "is not a server to log in to"),
        ({"hosts": HOSTS, "user": "-oProxyCommand=x"}, "option user=.* is not the name"),
        ({"hosts": HOSTS, "user": "me;id"}, "option user=.* is not the name"),
        ({"hosts": HOSTS, "user": "me\n"}, "option user=.* is not the name"),
        ({"hosts": HOSTS, "port": -1}, "option port=-1"),
        ({"hosts": HOSTS, "environment": {"V=1; id; W": "x"}}, "not the name of a variable"),
        ({"hosts": HOSTS, "environment": {"MY-VAR": "x"}}, "not the name of a variable"),
        ({"hosts": HOSTS, "key": "/no/such/key"}, "there is no private key /no/such/key"),
        ({"host": {"a": 1}}, "did you mean hosts"),
        ({"hosts": {"a": [1, ["--label=a b"]]}}, "engines on a: .*'a b' is not a label"),
        ({"hosts": {"a": [1, ["--hue=1"]]}}, "engines on a: unrecognized arguments: --hue=1"),
    ],
)
def test_what_makes_no_sense_is_said_before_anything_starts(
    tmp_path: Path, options: dict[str, Any], said: str
) -> None:
    with pytest.raises(ClusterError, match=said):
        SSHEngines(LaunchContext(tmp_path, "", None), 1, launcher_options=options)
