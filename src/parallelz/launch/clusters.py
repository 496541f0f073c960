"""Finds the clusters of a profile, and removes the leftovers of dead ones."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from parallelz import settings
from parallelz.errors import ClusterError
from parallelz.launch.cluster_file import (
    ClusterFacts,
    LaunchedFacts,
    clean_up_after,
    locked,
    read,
    remove_files,
)

logger = logging.getLogger(__name__)


class Found(NamedTuple):
    """The content of the cluster files in a profile, and the errors of unreadable ones."""

    clusters: list[ClusterFacts]  # including those that have ended
    errors: list[ClusterError]  # one per invalid file


class Cleaned(NamedTuple):
    """The clusters whose files were removed, and the errors of unreadable files."""

    cluster_ids: list[str]
    errors: list[ClusterError]


def find(profile_dir: Path) -> Found:
    """Read the cluster files of a profile, whose directory need not exist."""
    found = Found([], [])
    for path in sorted((profile_dir / "security").glob("cluster*.json")):
        try:
            facts = read(path)
            if facts is not None:
                _check_name(path, profile_dir, facts)
                found.clusters.append(facts)
        except ClusterError as error:
            found.errors.append(error)
    return found


def _check_name(path: Path, profile_dir: Path, facts: ClusterFacts) -> None:
    # A copy describes an old cluster, whose id another one may have now.
    if path != settings.cluster_file(profile_dir, facts.cluster_id):
        raise ClusterError(
            f"{path} is a copy of the file of another cluster, {facts.cluster_id!r}; remove it,"
            " or give it a name that does not begin with cluster"
        )


def clean(profile_dir: Path, *, force: bool = False) -> Cleaned:
    """Remove the files of clusters that ended without removing them, and cancel their jobs.

    Unreadable files stay, because their cluster may be running.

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
                _name_jobs([*facts.engine_sets.values(), facts.controller], facts.host)
                remove_files(profile_dir, facts)
            else:
                clean_up_after(profile_dir, facts)
            removed.append(cluster_id)
    return Cleaned(removed, errors)


def _name_jobs(launched: Iterable[LaunchedFacts | None], host: str) -> None:
    """Warn of the jobs of these launchers, which stay although no file names them any more."""
    for facts in launched:
        if facts and facts.details.get("jobs"):
            logger.warning(
                "! the %s jobs %s were not cancelled, because their cluster may be running on"
                " %s. If it has ended, cancel them there",
                *(facts.launcher, facts.details["jobs"], host),
            )
