"""Runs a map on a cluster that starts for it and stops after it, wherever its options say."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager, ExitStack
from typing import Any

from parallelz.cluster.for_pools import config_of
from parallelz.parallel_map.cluster.workers import Workers, serving
from parallelz.pool.own_cluster import OwnCluster
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import ClusterWarning


def new_workers(
    own: OwnCluster, started: ExitStack, options: Mapping[str, Any], item_count: int
) -> AbstractContextManager[Workers]:
    """Start the cluster `own`; return a context manager that yields its engines, then stops it.

    `started` holds the cluster's cleanup, which this takes over.
    """
    own.start()
    config = config_of(own.cluster)
    is_configured = config is not None and (config.cluster.n or config.cluster.n_max)
    has_chosen_size = is_configured or options.keys() & {"n", "n_max"}
    if own.size == 1 < item_count and not has_chosen_size:
        warn_user("this map gets only one worker. For more, pass n", ClusterWarning)
    return serving(own, started)
