"""`Pool`: a `client.view_pool`, on a cluster of its own.

`cluster_pool` starts and stops that cluster. `forks` makes local workers forks of the program.
`executor` offers such a pool as a `ProcessPoolExecutor`.
"""

from parallelz.pool.cluster_pool import Pool

__all__ = ["Pool"]
