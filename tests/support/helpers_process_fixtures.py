"""The fixtures of the folders named `process`, which `conftest.py` gives to their tests.

The tests of a file share one cluster. Tests that harm it start their own.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
from helpers_sshd import SSHD, obstacle, running_sshd

from parallelz import Client, Cluster, DirectView, LoadBalancedView
from parallelz.serialize.reducers import table


@pytest.fixture(autouse=True)
def own_registrations() -> Iterator[None]:
    """Forget after each test what it has registered for the whole process."""
    import joblib.parallel

    with patch.dict(joblib.parallel.BACKENDS), patch.dict(table.serializers):
        yield


@pytest.fixture(scope="module")
def cluster_profile_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the profile directory of the shared cluster."""
    return tmp_path_factory.mktemp("profile")


@pytest.fixture(scope="module")
def cluster(cluster_profile_dir: Path) -> Iterator[Client]:
    """Return a client of a cluster with two engines."""
    with Cluster(n=2, profile_dir=cluster_profile_dir) as rc:
        # What starts at first use starts now: each test is checked for leaving nothing.
        called = threading.Event()
        rc.load_balanced_view().apply_async(abs, -1).add_done_callback(lambda ar: called.set())
        assert called.wait(30)
        rc.hub_history()
        yield rc
        rc.cancel()  # the cluster would wait for tasks that a failed test has left


@pytest.fixture
def rc(cluster: Client) -> Client:
    """Return the shared client, with engines that hold no names of earlier tests."""
    cluster.clear(block=True)
    return cluster


@pytest.fixture
def dv(rc: Client) -> DirectView:
    """Return all engines."""
    return rc[:]


@pytest.fixture
def lv(rc: Client) -> LoadBalancedView:
    """Return whichever engine is free."""
    return rc.load_balanced_view()


@pytest.fixture(scope="module")
def sshd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SSHD]:
    """Run an SSH server; where none is installed, tests are skipped or must fail."""
    if reason := obstacle():
        if os.environ.get("PARALLELZ_REQUIRE_SERVICES"):
            pytest.fail(reason)
        pytest.skip(reason)
    with running_sshd(tmp_path_factory.mktemp("sshd")) as running:
        yield running


@pytest.fixture
def ssh_on_path(sshd: SSHD, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let `ssh` be one that knows this server."""
    monkeypatch.setenv("PATH", f"{sshd.path}:{os.environ['PATH']}")


FIXTURES = {
    name: globals()[name]
    for name in (
        *("own_registrations", "cluster_profile_dir", "cluster", "rc", "dv", "lv"),
        *("sshd", "ssh_on_path"),
    )
}


class ProcessModule(pytest.Module):
    """A file of tests that has these fixtures, unless it defines others of the same names.

    As the file's own, they also win over the cluster in threads of `tests/client/conftest.py`.
    """

    def collect(self):
        for name, fixture in FIXTURES.items():
            vars(self.obj).setdefault(name, fixture)
        return super().collect()
