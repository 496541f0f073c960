"""`wait_for_engines` without a number waits for all engines that can come."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from helpers_launchers import wait_for_supervisor

from parallelz import Client, Cluster, ClusterError, ClusterWarning, EngineError
from parallelz.client import all_engines

pytestmark = pytest.mark.process

TIMEOUT_S = 60

Start = Callable[..., Client]


@pytest.fixture
def gate(tmp_path: Path) -> Path:
    """Return the file for which all engines but the first wait at their start."""
    return tmp_path / "gate"


@pytest.fixture
def start(tmp_path: Path, gate: Path) -> Iterator[Start]:
    code = f"""
import os, time
try:
    os.mkdir({str(tmp_path / "first")!r})
except FileExistsError:
    while not os.path.exists({str(gate)!r}):
        time.sleep(0.01)
"""

    def started(**options: Any) -> Client:
        cluster = Cluster(2, profile_dir=tmp_path, store="none", startup_code=code, **options)
        stack.callback(cluster.stop_cluster_sync)
        rc = stack.enter_context(cluster.start_cluster_sync().connect_client_sync())
        rc.wait_for_engines(1, TIMEOUT_S)
        return rc

    with ExitStack() as stack:
        yield started


def test_each_client_of_a_cluster_waits_for_all(
    start: Start, gate: Path, tmp_path: Path
) -> None:
    rc = start()
    with Cluster.from_file(profile_dir=tmp_path).connect_client_sync() as other:
        for client in rc, other:
            with pytest.raises(TimeoutError, match="2 engines not ready"):
                client.wait_for_engines(timeout=0.3)
        arrival = other.wait_for_engines(block=False)
        gate.touch()
        rc.wait_for_engines(timeout=TIMEOUT_S)
        arrival.result(TIMEOUT_S)
        assert rc.ids == other.ids == [0, 1]


def test_a_plain_client_waits_for_all_but_goes_on_at_its_timeout(
    start: Start, gate: Path, tmp_path: Path
) -> None:
    start()
    with Client(profile_dir=tmp_path) as plain:
        with pytest.warns(ClusterWarning, match=r"only 1 of 2 engines.*0\.3 seconds"):
            plain.wait_for_engines(timeout=0.3)
        gate.touch()
        plain.wait_for_engines(timeout=TIMEOUT_S)
        assert plain.ids == [0, 1]


def test_one_is_enough_if_the_cluster_is_adaptive(start: Start, tmp_path: Path) -> None:
    rc = start(n_max=3)
    with (
        Client(profile_dir=tmp_path) as plain,
        Cluster.from_file(profile_dir=tmp_path).connect_client_sync() as attached,
    ):
        for client in rc, plain, attached:
            client.wait_for_engines(timeout=TIMEOUT_S)
            assert len(client) == 1


def test_an_engine_that_has_ended_is_not_awaited(
    start: Start, gate: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(all_engines, "GRACE_S", 10 * TIMEOUT_S)
    gate.touch()
    rc = start(engine_timeout=10 * TIMEOUT_S, restart=False)
    rc.wait_for_engines(timeout=TIMEOUT_S)
    with pytest.raises(EngineError):
        rc[1].apply_sync(os._exit, 1)
    with (
        rc.cluster.connect_client_sync() as later,
        pytest.warns(ClusterWarning, match="only 1 of 2 engines.*nothing replaces them"),
    ):
        later.wait_for_engines(timeout=TIMEOUT_S)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("end", [Client.shutdown, Client.drain])
def test_an_engine_that_was_told_to_end_is_not_missed(start: Start, gate: Path, end) -> None:
    gate.touch()
    rc = start(engine_timeout=10 * TIMEOUT_S)
    rc.wait_for_engines(timeout=TIMEOUT_S)
    wait_for_supervisor(rc, 1)
    end(rc, [1])
    assert rc.connection.wait(lambda: len(rc.connection.ledger.engines) == 1, TIMEOUT_S)
    with rc.cluster.connect_client_sync() as later:
        later.wait_for_engines(timeout=TIMEOUT_S)
        assert later.ids == [0]


def test_a_set_that_fails_is_explained(start: Start, gate: Path) -> None:
    gate.touch()
    rc = start()
    rc.cluster.start_engines_sync(1, startup_code="import no_such_solver")
    with pytest.warns(ClusterWarning, match="no_such_solver"):
        rc.wait_for_engines(timeout=TIMEOUT_S)
    assert len(rc) == 2
    rc.shutdown(block=True)
    rc.connection.wait(lambda: not rc.ids, TIMEOUT_S)
    with pytest.raises(ClusterError, match="no_such_solver"):
        rc.wait_for_engines(timeout=TIMEOUT_S)


def test_a_silent_engine_is_awaited_until_the_engine_timeout(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(all_engines, "GRACE_S", 0.0)
    rc = start()
    rc.cluster.engine_timeout = 0.5
    with pytest.warns(ClusterWarning, match=r"only 1 of 2 engines.*for 0\.5 seconds"):
        rc.wait_for_engines(timeout=TIMEOUT_S)
