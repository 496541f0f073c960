"""The protocol between a keeper on this host and the watchdog of its remote controller.

They talk through one SSH login, line by line. The keeper's first line says what to start; later
lines say that the keeper is alive, or that the controller must end. The watchdog's first line
holds the controller's secrets, new or as given; another one says that the controller listens.
"""

from __future__ import annotations

import os

import msgspec

from parallelz.transport.security import ClusterSecrets

STILL_HERE = b"here"
END = b"end"
READY = b"ready"
MARK = b"parallelz:"
"""Starts each line of the watchdog. Other lines come from the login shell on that host."""

SIGN_PERIOD_S = 5.0
SILENCE_S = 45.0  # after which a silent keeper counts as gone
RETURN_GRACE_S = 30.0  # for a keeper to return before the watchdog ends the controller

LOST = 75
"""Exit code of a watchdog that ended its controller because no keeper returned."""

LINE_BYTES_MAX = 1024 * 1024


class StartOrder(msgspec.Struct, frozen=True):
    """The order to start a controller on a remote host, which is sent there through SSH.

    Attributes
    ----------
    runtime_dir
        A directory for the controller's socket file. The watchdog makes and removes it.
    profile_dir
        For the history; ``~`` means the home directory on that host.
    options
        `ControllerOptions` as JSON.
    secrets
        The secrets of an earlier controller that this one replaces; None: create new ones.
    resume
        Whether unfinished tasks in the history continue.
    """

    runtime_dir: str
    profile_dir: str
    cluster_id: str
    options: str
    secrets: ClusterSecrets | None = None
    resume: bool = False


class Lines:
    """Reads whole lines from a pipe, with a single read per call, so that it can be polled."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self._unread = b""

    def fileno(self) -> int:
        """Return the pipe's file descriptor, so that `select` accepts this object."""
        return self.fd

    def receive(self) -> list[bytes] | None:
        """Wait for data; return the complete lines that have arrived, or None at the end.

        The list may be empty. A line longer than `LINE_BYTES_MAX` is dropped.
        """
        part = os.read(self.fd, 65536)
        if not part:
            return None
        *lines, self._unread = (self._unread + part).split(b"\n")
        if len(self._unread) > LINE_BYTES_MAX:
            self._unread = b""
        return lines
