"""What a pool may read and set on its cluster, beyond the public arguments."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec.structs import replace

from parallelz.cluster.cluster import Cluster
from parallelz.cluster.local import LocalControl
from parallelz.launch.config.options import ClusterConfig
from parallelz.launch.launcher import Fork, engine_launcher

if TYPE_CHECKING:
    from parallelz.client.client import Client


def config_of(cluster: Cluster) -> ClusterConfig | None:
    """Return a cluster's complete configuration.

    Return None for a cluster that was created with ``host=``, because its configuration is on
    that host.
    """
    control = cluster._control
    return control.config if isinstance(control, LocalControl) else None


def runs_this_python_in_jobs(cluster: Cluster) -> bool:
    """Return whether the engines run in batch jobs with this program's Python and packages."""
    config = config_of(cluster)
    if config is None or not engine_launcher(config.cluster.engines).runs_in_jobs:
        return False
    return not any(config.engine_launcher.get(name) for name in ("python", "setup", "image"))


def start_in_profile(cluster: Cluster) -> None:
    """Make the profile directory the working directory of a local cluster's processes.

    Call this before the cluster starts. Otherwise they start in the program's current
    directory. Workers that are kept for later maps need this on Windows, where the user could
    not remove a directory while it is their working directory.
    """
    control = cluster._control
    assert isinstance(control, LocalControl)
    control._directory = str(control.profile_dir)


def configure_workers(cluster: Cluster, fork: Fork | None = None, **options: object) -> None:
    """Configure the processes of a cluster that runs on this host, before it starts.

    `fork`, if given, starts them as forks of this program instead of as new programs. `options`
    replace fields of the cluster's `EngineOptions`.
    """
    control = cluster._control
    assert isinstance(control, LocalControl)
    control.fork = fork or control.fork
    control.config = control.config._replace(engine=replace(control.config.engine, **options))


def missing_hosts(cluster: Cluster) -> str:
    """Return a text that names the hosts whose engines have failed or have not answered yet.

    The text is empty if there are none. It is also empty for a cluster that was created with
    ``host=``, because only that host knows about its engines.
    """
    control = cluster._control
    sets = control.engine_sets().values() if isinstance(control, LocalControl) else ()
    causes = [each.shortfall() for each in sets]
    causes += [each.why_silent() for each in sets if not each.runs_in_jobs]
    return "\n".join(filter(None, causes))


def wait_briefly(cluster: Cluster, client: Client, n: int, timeout_s: float) -> None:
    """Wait up to `timeout_s` until the client sees `n` engines; a timeout is not an error.

    For a cluster that was created with ``host=``, return at once.
    """
    if isinstance(cluster._control, LocalControl):
        with suppress(TimeoutError):
            cluster._control.wait_for_engines(client, n, timeout_s)
