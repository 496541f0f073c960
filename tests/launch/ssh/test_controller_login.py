"""What the keeper of a controller's SSH login survives: shown with a script in place of ssh."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

KEEPER = """
import logging, sys
from pathlib import Path
from parallelz.launch.ssh.controller import SSHController
from parallelz.launch.ssh.controller_login import ControllerKeeper
from parallelz.transport.remote_controller import StartOrder
logging.basicConfig(format="%(message)s")
directory = sys.argv[1]
keeper = ControllerKeeper(
    StartOrder(directory, directory, "", "{}", resume=True),
    SSHController.check({"host": "a"}),
    Path(directory),
    directory + "/controller.sock",
    ready_fd=None,
    parent_pid=None,
)
sys.exit(keeper.run())
"""


def test_a_running_controller_is_kept_if_ssh_cannot_be_started_at_first(tmp_path: Path) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", KEEPER, str(tmp_path)],
        env={"PATH": str(tmp_path)},
        stderr=subprocess.PIPE,
        text=True,
    ) as keeper:
        assert keeper.stderr is not None
        assert "cannot start ssh now" in keeper.stderr.readline()
        ssh = tmp_path / "new"
        ssh.write_text("#!/bin/sh\nexit 0\n")  # as when the controller has ended
        ssh.chmod(0o700)
        ssh.rename(tmp_path / "ssh")
        keeper.stderr.read()
    assert keeper.returncode == 0
