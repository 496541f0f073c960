"""Calls that bring their own cluster (`own_cluster`), whose workers may be `forks`.

`cluster_pool` has `Pool`, and `executor` offers that as a `ProcessPoolExecutor`.

`one_call` and `lazy_call` have `parallelz.map` and `imap`. Both check a `map_call`, and get
`workers` from its `placement`: those of `using` (`blocks`), those of the `kept_cluster`,
or new ones (`place_options`, `start_notice`). `map_errors` completes the exception that ends
them, and `finished` saves their results. ``check=`` is `checking`, with `comparing`.
"""

from parallelz.pool.cluster_pool import Pool

__all__ = ["Pool"]
