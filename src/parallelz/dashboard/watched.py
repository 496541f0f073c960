"""Which cluster a dashboard shows."""

from __future__ import annotations

from pathlib import Path

import msgspec

from parallelz.protocol.connection import ConnectionInfo


class WatchedCluster(msgspec.Struct, frozen=True):
    """The cluster of a dashboard.

    Attributes
    ----------
    profile_dir, cluster_id
        Where its files are. An empty `profile_dir` means that they are not on this host.
    connection
        How to connect to it. None: as the connection file says, even after a restart.
    """

    profile_dir: str = ""
    cluster_id: str = ""
    connection: ConnectionInfo | None = None

    @property
    def directory(self) -> Path | None:
        """The profile directory, if it is on this host."""
        return Path(self.profile_dir) if self.profile_dir else None

    @property
    def title(self) -> str:
        """Its name for display."""
        if self.directory is None:
            return self.connection.host if self.connection else ""
        profile = self.directory.name.removeprefix("profile_")
        return f"{profile}, {self.cluster_id}" if self.cluster_id else profile
