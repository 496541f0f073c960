"""A cluster that may choose how many engines it has."""

from __future__ import annotations

import errno
import os
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest
from helpers_gate import wait_at

from parallelz import Client, Cluster, ClusterError, interactive
from parallelz.ids import EngineId
from parallelz.scheduler.demand import Change, Demand

pytestmark = pytest.mark.process

WAIT_S = 60.0


@interactive  # so that engines need not import this module
def meet(directory: Path, count: int) -> int:
    """Wait until as many tasks run at once; return the pid of the engine."""
    import time

    (directory / str(os.getpid())).touch()
    while len(list(directory.iterdir())) < count:
        time.sleep(0.01)
    return os.getpid()


@pytest.fixture(autouse=True)
def _frequent_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("parallelz.cluster.scaling.autoscaler.POLL_PERIOD_S", 0.2)
    monkeypatch.setattr("parallelz.system.backoff.PAUSE_MIN_S", 0.2)


def wait_until(is_so: Callable[[], bool]) -> None:
    until_s = time.monotonic() + WAIT_S
    while not is_so():
        assert time.monotonic() < until_s
        time.sleep(0.05)


def test_engines_come_with_the_tasks_and_go_after_them(tmp_path: Path) -> None:
    meeting = tmp_path / "meeting"
    meeting.mkdir()
    cluster = Cluster(n=1, n_max=3, idle_timeout=1, profile_dir=tmp_path / "profile")
    with cluster as rc:
        lv = rc.load_balanced_view()
        pids = lv.map_async(meet, [meeting] * 3, [3] * 3).get(WAIT_S)
        assert len(set(pids)) == 3
        assert len(rc) == 3
        wait_until(lambda: rc.ids == [0])
        wait_until(lambda: list(cluster.engine_sets) == ["1"])  # and the file stays small
        assert lv.apply_async(abs, -1).get(WAIT_S) == 1


def test_engines_with_variables_stay(tmp_path: Path) -> None:
    with Cluster(n=1, n_max=2, idle_timeout=0.5, profile_dir=tmp_path) as rc:
        lv = rc.load_balanced_view()
        blocking = lv.map_async(wait_at, [tmp_path / "gate"] * 2)
        rc.wait_for_engines(2, timeout=WAIT_S)
        pushed = rc[:].push({"a": 27}, block=False)
        (tmp_path / "gate").touch()
        pushed.get(WAIT_S)
        blocking.get(WAIT_S)
        time.sleep(1.5)  # several times as long as others may be idle
        assert rc[:].pull("a", block=True) == [27, 27]


def test_engines_that_could_not_be_started_are_tried_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster(n=1, n_max=2, profile_dir=tmp_path)
    start = cluster._control.start_engines

    def fail(_: int | None) -> str:
        raise OSError(errno.ENOSPC, "No space left on device")

    starts: Iterator[Callable[[int | None], str]] = iter([start, fail, start])
    monkeypatch.setattr(cluster._control, "start_engines", lambda n: next(starts)(n))
    with cluster as rc:
        tasks = rc.load_balanced_view().map_async(time.sleep, [60.0] * 4)
        rc.wait_for_engines(2, timeout=WAIT_S)
        tasks.cancel()


def test_engines_come_even_if_the_controller_answers_late(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster(n=1, n_max=2, profile_dir=tmp_path)
    connect, refusals = cluster.connect_client_sync, [ClusterError("it did not answer")]

    def connect_late() -> Client:
        if refusals and threading.current_thread() is not threading.main_thread():
            raise refusals.pop()
        return connect()

    monkeypatch.setattr(cluster._control, "_connect", connect_late)
    with cluster as rc:
        tasks = rc.load_balanced_view().map_async(time.sleep, [60.0] * 4)
        rc.wait_for_engines(2, timeout=WAIT_S)
        assert not refusals
        tasks.cancel()


def test_the_least_number_is_not_above_the_greatest(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match="n=4 engines are more than n_max=2"):
        Cluster(n=4, n_max=2, profile_dir=tmp_path)


def test_all_ends_with_the_cluster_even_while_more_engines_start(tmp_path: Path) -> None:
    cluster = Cluster(n=1, n_max=4, profile_dir=tmp_path)
    client: Client = cluster.start_and_connect_sync()
    with client:
        client.load_balanced_view().map_async(time.sleep, [60.0] * 8)
        client.wait_for_engines(2, timeout=WAIT_S)
        with pytest.warns(UserWarning, match="8 tasks"):
            cluster.stop_cluster_sync()
    assert not cluster.engine_sets


def test_all_ends_even_if_the_controller_hangs_when_an_engine_is_to_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    frozen = threading.Event()

    def freeze(*_: object, **__: object) -> Change:
        assert cluster.controller is not None
        psutil.Process(cluster.controller.pid).suspend()
        frozen.set()
        return Change(idle=(EngineId(0),))

    monkeypatch.setattr(Demand, "look", freeze)
    config = {"Cluster": {"stop_grace_s": 0.5}}
    cluster = Cluster(n=1, n_max=2, profile_dir=tmp_path, config=config)
    cluster.start_cluster_sync()
    assert frozen.wait(WAIT_S)
    cluster.stop_cluster_sync()
    assert not cluster.engine_sets
