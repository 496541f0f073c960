"""Pools that bring their own cluster (`own_cluster`), whose workers may be `forks`.

`cluster_pool` has `Pool`, and `executor` offers that as a `ProcessPoolExecutor`. Maps that fork
without a cluster share `start_methods` and `inheritance`, so `Pool` is imported on first use.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from parallelz.pool.cluster_pool import Pool

__all__ = ["Pool"]


def __getattr__(name: str) -> object:
    if name != "Pool":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return importlib.import_module(f"{__name__}.cluster_pool").Pool
