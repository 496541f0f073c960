"""Finds the clusters of a profile, and removes the leftovers of dead ones."""

from __future__ import annotations

import contextlib
import logging
from pathlib import Path

from parallelz import settings
from parallelz.errors import ClusterError
from parallelz.launch.cluster_file import (
    ClusterFacts,
    clean_up_after,
    locked,
    read,
    remove_files,
)

logger = logging.getLogger(__name__)


def find(profile_dir: Path) -> tuple[list[ClusterFacts], list[ClusterError]]:
    """Return the content of all cluster files in a profile, and an error per invalid one.

    Clusters that have ended are included. Errors are returned instead of raised, so that one
    damaged file does not hide the other clusters.
    """
    clusters, errors = [], []
    for path in sorted((profile_dir / "security").glob("cluster*.json")):
        try:
            if (facts := read(path)) is None:
                continue
            # A copy describes an old cluster, whose id another one may have now.
            if path != settings.cluster_file(profile_dir, facts.cluster_id):
                raise ClusterError(
                    f"{path} is a copy of the file of another cluster, {facts.cluster_id!r};"
                    " remove it, or give it a name that does not begin with cluster"
                )
            clusters.append(facts)
        except ClusterError as error:
            errors.append(error)
    return clusters, errors


def clean(profile_dir: Path, *, force: bool = False) -> tuple[list[str], list[ClusterError]]:
    """Remove the files of clusters that ended without removing them, and cancel their jobs.

    Return their ids, and errors about files that stay because their cluster may be running.

    Parameters
    ----------
    profile_dir
        The profile directory; it need not exist.
    force
        Also remove the files of clusters on other hosts if this host cannot check their state.
    """
    removed: list[str] = []
    clusters, errors = find(profile_dir)
    for cluster_id in (each.cluster_id for each in clusters):
        path = settings.cluster_file(profile_dir, cluster_id)
        with contextlib.suppress(FileNotFoundError), locked(profile_dir, cluster_id):
            facts = read(path)  # it may have changed meanwhile
            if facts is None or (facts.is_running and (facts.is_local or not force)):
                continue
            if not facts.is_local and facts.is_locked:
                errors.append(
                    ClusterError(
                        f"the cluster of {path} is still running on {facts.host}; stop it"
                        " there. If that host is down and its locks do not expire, as with"
                        " NFS 3, remove this file"
                    )
                )
                continue
            if facts.is_running:  # it was not proved dead, so its jobs may be at work
                _name_jobs(facts)
                remove_files(profile_dir, facts)
            else:
                clean_up_after(profile_dir, facts)
            removed.append(cluster_id)
    return removed, errors


def _name_jobs(facts: ClusterFacts) -> None:
    """Warn that a cluster's batch jobs are not cancelled, although its files are removed."""
    for launched in [*facts.engine_sets.values(), facts.controller]:
        if launched and launched.details.get("jobs"):
            logger.warning(
                "! the %s jobs %s were not cancelled, because their cluster may be running on"
                " %s. If it has ended, cancel them there",
                *(launched.launcher, launched.details["jobs"], facts.host),
            )
