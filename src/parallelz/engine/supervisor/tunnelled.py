"""Runs engines that reach their controller through an SSH tunnel.

The tunnel has its own process, because it needs threads, and a process with threads must not
fork engines.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from types import FrameType

from parallelz.protocol.connection import ConnectionInfo
from parallelz.transport.tunnel import SSHServer, Tunnel

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
TUNNEL_TIMEOUT_S = 60.0  # for the login, perhaps through other hosts


def run_through(server: SSHServer, info: ConnectionInfo, arguments: Sequence[str]) -> int:
    """Run engines until they end or this process gets a signal; return the exit status.

    Parameters
    ----------
    arguments
        Arguments for `engine.process`, without the connection file.

    Raises
    ------
    ClusterError
        If the tunnel cannot be opened, with the message of ssh.
    """
    tunnel = Tunnel(server, info, TUNNEL_TIMEOUT_S)
    try:
        file = tunnel.directory / "ipcontrollerz-engine.json"  # the directory is private
        file.touch(0o600)
        file.write_bytes(tunnel.info.encode())
        command = [sys.executable, "-m", "parallelz.engine.process", "--file", str(file)]
        command += [*arguments, "--parent-pid", str(os.getpid())]
        return _run(command)
    finally:
        tunnel.close()


def _run(command: Sequence[str]) -> int:
    signals: list[int] = []  # received before the process had started
    engines: subprocess.Popen[bytes] | None = None

    def pass_on(number: int, frame: FrameType | None) -> None:
        if engines is None:
            signals.append(number)
        else:
            engines.send_signal(number)

    before = {number: signal.signal(number, pass_on) for number in STOP_SIGNALS}
    try:
        engines = subprocess.Popen(command)
        for number in signals:
            engines.send_signal(number)
        code = engines.wait()
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
    return code if code >= 0 else 128 - code
