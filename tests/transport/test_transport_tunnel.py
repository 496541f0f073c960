"""What a tunnel survives: shown with a script in the place of ssh."""

from __future__ import annotations

import os
import shutil
import time
from pathlib import Path

import pytest

from parallelz.transport.security import new_secrets
from parallelz.transport.tunnel import SSHServer, Tunnel

TIMEOUT_S = 30

SSH = """\
#!/bin/sh
for each; do
    case $each in
        -V | -O) exit 255 ;;
        -L*) each=${each#-L}; touch "${each%%:*}" ;;
    esac
done
cd "$(dirname "$0")"
echo up > told
read word < go
"""


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_a_tunnel_is_built_again_even_if_ssh_cannot_be_started_at_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("parallelz.transport.tunnel.PAUSE_FIRST_S", 0.02)
    ssh, told, go = (tmp_path / name for name in ("ssh", "told", "go"))
    ssh.write_text(SSH)
    ssh.chmod(0o700)
    os.mkfifo(told)
    os.mkfifo(go)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    info = new_secrets("", runtime_dir=tmp_path).infos["client"]
    tunnel = Tunnel(SSHServer("a"), info, TIMEOUT_S)
    try:
        assert told.read_text() == "up\n"
        log = tunnel.directory / "ssh.log"
        log.unlink()
        log.mkdir()  # so it can be neither read nor written
        go.write_text("on\n")
        give_up_s = time.monotonic() + TIMEOUT_S
        while "cannot start ssh" not in caplog.text:
            assert time.monotonic() < give_up_s
            time.sleep(0.02)
        log.rmdir()
        assert told.read_text() == "up\n"
    finally:
        tunnel.close()
    assert not tunnel.directory.exists()


@pytest.mark.process
@pytest.mark.skipif(not shutil.which("ssh"), reason="OpenSSH is not installed")
def test_the_settings_of_a_server_include_those_of_its_arguments(tmp_path):
    (tmp_path / "config").write_text("ConnectTimeout 90\n")
    server = SSHServer.of("localhost", arguments=["-F", str(tmp_path / "config")])
    assert server.configuration()["connecttimeout"] == "90"
