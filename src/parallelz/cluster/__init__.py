"""A whole cluster as one object.

`cluster` has the public class `Cluster`. It passes its calls to a `LocalControl` (`local`),
which starts, changes and stops the processes. `scaling` adjusts the number of engines.
`parallelz.pool` uses only `Cluster` and `for_pools`.

With ``host=``, the same `LocalControl` runs on that host, in a process called the `watcher`,
and `remote` passes the calls there. One ``ssh`` carries these calls and the links of all
clients (`transport.login`). The agent at its far end keeps no state, and the watcher runs each
request only once, so the login may break at any moment. If the watcher is killed, a waiting
shell replaces it (`standby`). That shell also replaces a program that has left a cluster with
``n=0``. From another login node, users stop the cluster through its controller (`other_nodes`).

``controller="ssh"`` is a different thing; see `launch.ssh`.
"""

from parallelz.cluster.cluster import Cluster
from parallelz.launch.cluster_file import ClusterRunning, NoCluster

__all__ = ["Cluster", "ClusterRunning", "NoCluster"]
