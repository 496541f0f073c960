"""A whole cluster as one object.

`cluster` is the public front. `local` starts, changes and stops the processes from here, and
`remote` does so through a `watcher` on another host. `scaling` adjusts their number.
`for_pools` is the only entrance that `pool` has besides the front.
"""

from parallelz.cluster.cluster import Cluster
from parallelz.launch.cluster_file import ClusterRunning, NoCluster

__all__ = ["Cluster", "ClusterRunning", "NoCluster"]
