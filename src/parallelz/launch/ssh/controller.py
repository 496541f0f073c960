"""A controller on another host, started through one login with the system's ssh.

On this host, a keeper (`controller_login`) holds the login. On the other host, a watchdog
(`controller.watchdog`) holds the controller. The login forwards one socket file, so processes
on this host connect as if the controller ran here. Everything that dies is replaced: the keeper
by this launcher, the login by the keeper, and the controller by both, from the history.

The agent and the watcher of ``host=`` cannot do this job. There the cluster belongs to the far
host: it has its files in that profile, outlives this computer, and its end is final. Here it
belongs to this host, which resumes it with the same secrets after an outage of any length.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import msgspec

from parallelz.errors import ClusterError
from parallelz.launch.launcher import to_options
from parallelz.launch.local.controller import LocalController
from parallelz.launch.ssh.engines import LAUNCHER_VARIABLE, LoginOptions, server_of
from parallelz.options.option import Option
from parallelz.transport.tunnel import check_ssh


class SSHControllerOptions(LoginOptions, frozen=True):
    """Options for running the controller on another host through SSH.

    They name the host and its directory for the task history, and say how to log in and start
    Python there. Use them with ``controller="ssh"``, as in
    ``controller_launcher_options={"host": "login1"}``.
    """

    host: Annotated[str, Option("host of the controller, as [user@]host[:port]")] = ""
    profile_dir: Annotated[
        str,
        Option(
            "directory there for the history",
            default_means="the path of the one here, or the same path in the home directory",
        ),
    ] = ""


def profile_dir_there(options: SSHControllerOptions, here: Path) -> str:
    """Return the directory in which a controller on an SSH host stores its task history.

    A path below the home directory becomes ``~/...``, because the home directory may differ on
    that host.
    """
    if options.profile_dir:
        return options.profile_dir
    home = Path.home()
    return f"~/{here.relative_to(home)}" if here.is_relative_to(home) else str(here)


class SSHController(LocalController):
    """Launches a controller on another host through SSH."""

    name = "ssh"
    Options = SSHControllerOptions
    makes_files = True
    _module = "parallelz.launch.ssh.controller_login"

    def _configure(self) -> None:
        super()._configure()
        self._name = f"the keeper of the controller on {self._config.host}"

    @classmethod
    def check(cls, launcher_options: Mapping[str, Any]) -> SSHControllerOptions:
        """Return the parsed options; raise ClusterError if they are invalid or lack a host.

        This does not log in, so it cannot check anything on that host.
        """
        options = to_options(SSHControllerOptions, launcher_options, "ssh of a controller")
        if not options.host:
            raise ClusterError(
                "the launcher ssh of a controller needs a host to log in to:"
                ' controller_launcher_options={"host": "login1"} (--SSHController.host=login1)'
            )
        server_of(options, options.host)
        return options

    def _private_variables(self) -> dict[str, str]:
        return {LAUNCHER_VARIABLE: msgspec.json.encode(self.launcher_options).decode()}

    def _command(self, *, ready_fd: int | None = None, resume: bool = False) -> list[str]:
        check_ssh()
        return super()._command(ready_fd=ready_fd, resume=resume)
