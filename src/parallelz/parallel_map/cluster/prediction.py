"""Predicts what the engines of a map will be like, so that the cache needs none to answer."""

from __future__ import annotations

from parallelz.parallel_map.destination import Destination
from parallelz.parallel_map.destination_options import PLAIN_OPTIONS
from parallelz.system.processes.forks import FORKS_SAFELY
from parallelz.system.python.lending import is_on_engine
from parallelz.worker.start_methods import wants_forks


def runs_this_python(destination: Destination) -> bool:
    """Return whether the map's workers would be new, with this program's packages and files."""
    if destination.block is not None:
        return False
    if destination.call.cluster_options is None and destination.options.keys() == {"n"}:
        return destination.is_local
    from parallelz.cluster.for_pools import runs_this_python_in_jobs  # slow to import
    from parallelz.pool.own_cluster import OwnCluster

    with OwnCluster(destination.options) as own:  # which refuses bad options
        if destination.is_local:
            return PLAIN_OPTIONS.issuperset(destination.options)
        return runs_this_python_in_jobs(own.cluster)


def would_fork(destination: Destination) -> bool:
    """Return whether the map would get forks, for options that pass `runs_this_python`."""
    return (
        FORKS_SAFELY
        and destination.is_local
        and wants_forks(destination.call.context)
        and not is_on_engine()
        and not destination.options.get("memory_limit")
        and not destination.fork_obstacle
    )
