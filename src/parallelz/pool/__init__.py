"""Pools that bring their own cluster (`own_cluster`), whose workers may be `forks`.

`cluster_pool` has `Pool`, and `executor` offers that as a `ProcessPoolExecutor`.
"""

from parallelz.pool.cluster_pool import Pool

__all__ = ["Pool"]
