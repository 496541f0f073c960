"""The front: `parallelz.map` (`one_call`), `imap` (`lazy_call`) and `using`.

Read `one_call` first. ARCHITECTURE.md follows a map through both back ends.

Both maps put their arguments into a `map_call`, which checks them. `destination` adds what an
enclosing `using` block and the environment say about where the map runs. A plain map in a Linux
script then runs on forks without a cluster (`bare`). Any other map runs on a balanced view
(`on_cluster`), and `cluster_choice` takes its engines from the first provider that applies:

==========================  ============================================================
module in `providers`       when
==========================  ============================================================
`block`                     the map is in a `using` block, and has no `cluster_options`
`forked_cluster`            the cluster is local, and forking the program is safe
`kept_cluster`              it is local, has plain options, and another map is likely
`new_cluster`               otherwise
==========================  ============================================================

Before a cached map submits batch jobs, it tries a cluster without engines. So a map whose
results are all in the cache does not wait in a queue.

`workers` connects a client to the cluster. When the map ends outside a `using` block, the
workers flush their files and exit. The kept cluster then replaces them, so that the next map
starts quickly, but inherits nothing from earlier tasks. It is reused only if a new cluster
would be the same. Any other cluster stops.

After an error or Ctrl-C on a cluster, `map_errors` adds the item or its stack to the exception,
and cancels the map's tasks. On both back ends, `finished` attaches the finished results to the
exception. `checking` and `comparing` implement ``check=``.
"""
