"""The back end of `parallelz.map` and `imap` that runs on a balanced view of a cluster.

`run` and `lazy_run` are its entries, and `ending` cancels a map that stops early. `choice`
takes the engines from the first provider that applies:

==========================  ============================================================
module in `providers`       when
==========================  ============================================================
`block`                     the map is in a `using` block, and has no `cluster_options`
`forked_cluster`            the cluster is local, and forking the program is safe
`kept_cluster`              it is local, has plain options, and another map is likely
`new_cluster`               otherwise
==========================  ============================================================

Before a cached map starts a new cluster, `run` looks its results up, with the `prediction` of
its engines. If the cache has them all, no process starts.

`workers` connects a client to the cluster. When the map ends outside a `using` block, the
workers flush their files and exit. The kept cluster then replaces them, so that the next map
starts quickly, but inherits nothing from earlier tasks. It is reused only if a new cluster
would be the same: a change of directory, environment, `sys.path` or options starts another.
Any other cluster stops.
"""
