"""Warns if local engines leave the other nodes of a Slurm job idle.

The launcher is not switched automatically, because other nodes lack this one's local files.
"""

from __future__ import annotations

import functools
import os

from parallelz.settings import TASK_CLUSTER_VARIABLE
from parallelz.system.output.warn_user import warn_user
from parallelz.warning_categories import PerformanceWarning

_RANK_COUNTS = ("SLURM_STEP_NUM_TASKS", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE")


def mention_idle_nodes() -> None:
    """Warn once if the Slurm job has several nodes, but all engines will run on this one.

    There is no warning inside a task or an MPI rank, because other tasks or ranks may use the
    other nodes.
    """
    node_count = os.environ.get("SLURM_JOB_NUM_NODES") or "1"
    is_rank = any(os.environ.get(name, "1") != "1" for name in _RANK_COUNTS)
    if node_count != "1" and not is_rank and TASK_CLUSTER_VARIABLE not in os.environ:
        _warn_once(node_count)


@functools.cache
def _warn_once(node_count: str) -> None:
    warn_user(
        f"this Slurm job has {node_count} nodes, but all engines run on this host. To use every"
        """ node with parallelz.map, set PARALLELZ_MAP_OPTIONS='{"engines": "srun"}'. A Pool"""
        ' takes the same as cluster_options, and a Cluster takes engines="srun"',
        PerformanceWarning,
    )
