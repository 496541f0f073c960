"""The messages between a `Cluster` and its watcher on another host."""

from __future__ import annotations

from typing import Any

import msgspec

from parallelz.launch.launcher import Launcher, LaunchState
from parallelz.transport.login.calls import Reply


class Order(msgspec.Struct, frozen=True):
    """The first message to a new watcher, which says which cluster it must start or control.

    The watcher is the process that runs a ``Cluster(host=...)`` on that host.
    """

    arguments: dict[str, Any]  # of `Cluster`
    attaches: bool = False  # whether the cluster is running already
    socket_dir: str = ""  # then the run that is meant; "": any
    takes_over: bool = False  # whether it succeeds a watcher that was killed
    first_count: int | None = None  # then how many engines `start_cluster` has started


class Request(msgspec.Struct, frozen=True):
    """A request that the watcher on the other host call a method for the cluster.

    The caller repeats the request until it gets the reply. The watcher recognizes the
    repetitions by `id`, so the method runs only once.
    """

    id: str
    method: str
    arguments: list[Any]


class Launched(msgspec.Struct, frozen=True):
    """A snapshot of a launcher on another host, with the same attribute names as `Launcher`."""

    name: str
    state: LaunchState
    log: str
    pid: int
    n: int | str
    runs_in_jobs: bool

    @classmethod
    def of(cls, launcher: Launcher) -> Launched:
        """Return the present state of a launcher."""
        of_engines = getattr(launcher, "n", ""), getattr(launcher, "runs_in_jobs", False)
        return cls(launcher.name, launcher.state, str(launcher.log), launcher.pid, *of_engines)


class State(msgspec.Struct, frozen=True):
    """A snapshot of a `LocalControl`."""

    socket_dir: str = ""
    profile_dir: str = ""
    cluster_id: str = ""
    engine_timeout: float = 0.0
    controller: Launched | None = None
    engine_sets: dict[str, Launched] = {}


class Progress(msgspec.Struct, frozen=True):
    """The watcher's answer to a `Request`: the cluster's state, warnings, and any result."""

    state: State
    warnings: list[str]
    reply: Reply | None  # None: the method is still running
