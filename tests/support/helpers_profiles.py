"""A profile for cluster files without processes, and ways to change them."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from parallelz import settings
from parallelz.launch import cluster_file, clusters
from parallelz.launch.cluster_file import ProcessId


def temporary_profile(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    sockets = tempfile.mkdtemp(prefix="pz-")  # tmp_path is too long for sockets
    monkeypatch.setattr("tempfile.tempdir", sockets)
    (tmp_path / "shm").mkdir()
    monkeypatch.setenv(settings.SHARED_MEMORY_DIR_VARIABLE, str(tmp_path / "shm"))
    settings.make_profile_dir(tmp_path / "p")
    yield tmp_path / "p"
    shutil.rmtree(sockets)


def changing(
    profile_dir: Path, cluster_id: str = ""
) -> AbstractContextManager[cluster_file.ClusterFacts]:
    facts = cluster_file.read(settings.cluster_file(profile_dir, cluster_id))
    assert facts is not None
    return cluster_file.changing(profile_dir, cluster_id, socket_dir=facts.socket_dir)


def kill(profile_dir: Path, cluster_id: str = "") -> None:
    """Let a cluster look as if all of its processes had been killed."""
    with changing(profile_dir, cluster_id) as facts:
        facts.owner = ProcessId(os.getpid(), "long ago")


def ids(profile_dir: Path) -> list[str]:
    return [each.cluster_id for each in clusters.find(profile_dir)[0]]
