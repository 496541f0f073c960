"""What every launcher of engines must do; each has a test file that runs this with it."""

from __future__ import annotations

import os
import re
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil
import pytest
from helpers_processes import children_of, words_of

from parallelz import Client, Cluster, CompositeError, EngineError
from parallelz.protocol.messages import AskStacks
from parallelz.system.processes.pids import process_started

TIMEOUT_S = 60
N = 2


def wait_until(rc: Client, is_so: Callable[[], bool]) -> None:
    """Wait for a condition. It runs between messages, so it must not ask the controller."""
    give_up_s = time.monotonic() + TIMEOUT_S
    while not is_so():
        assert time.monotonic() < give_up_s
        rc.connection.wait(is_so, 0.2)


def wait_for_supervisor(rc: Client, engine_id: int) -> None:
    """Wait until the controller knows an engine's supervisor, which may join after it."""
    give_up_s = time.monotonic() + TIMEOUT_S
    while True:
        try:
            rc.connection.answer_to(lambda k: AskStacks(k, engine_id, from_outside=True))
        except EngineError:
            assert time.monotonic() < give_up_s
            time.sleep(0.02)
        else:
            return


def wait_until_timeouts_say(cluster: Cluster, why: str) -> None:
    """Start a cluster whose engines never come, and stop it when a timeout gives this reason.

    A busy batch system may need any time to know the reason.
    """
    try:
        with cluster.start_cluster_sync().connect_client_sync() as rc:
            cluster.engine_timeout = 1.0  # only now: the controller may need longer
            give_up_s = time.monotonic() + TIMEOUT_S
            while True:
                with pytest.raises(TimeoutError) as caught:
                    cluster.wait_for_engines_sync(rc, 1)
                if re.search(why, str(caught.value)):
                    assert "raise engine_timeout" in str(caught.value)
                    return
                assert time.monotonic() < give_up_s, caught.value
    finally:
        cluster.stop_cluster_sync()


def pids_of(rc: Client) -> dict[int, int]:
    return dict(zip(rc.ids, rc[:].apply_sync(os.getpid), strict=True))


class LauncherSuite:
    """Inherited by the tests of each launcher, which say what a cluster is made with.

    Attributes
    ----------
    options
        Arguments of `Cluster`.
    dies_together
        Whether the death of one engine ends its whole set, which then is replaced.
    """

    options: dict[str, Any]
    dies_together = False

    @pytest.fixture
    def cluster(self, tmp_path: Path) -> Cluster:
        return Cluster(n=N, profile_dir=tmp_path / "my profile", store="none", **self.options)

    def test_engines_are_started_used_added_and_stopped(self, cluster: Cluster) -> None:
        with cluster as rc:
            assert rc[:].apply_sync(lambda: 1) == [1] * N
            first = list(rc.ids)
            added = cluster.start_engines_sync(1)
            cluster.wait_for_engines_sync(rc, N + 1)
            assert rc[:].apply_sync(lambda: 1) == [1] * (N + 1)
            cluster.stop_engines_sync(added)
            wait_until(rc, lambda: rc.ids == first)
            assert list(cluster.engine_sets) == ["1"]
            assert rc.load_balanced_view().map_sync(abs, range(-9, 0)) == [*range(9, 0, -1)]

    @pytest.mark.linux(reason="other systems do not fork engines")
    def test_engines_and_replacements_inherit_preloaded_modules(self, tmp_path: Path) -> None:
        def is_inherited() -> bool:
            # This module notes its process when it is imported.
            return (
                sys.modules["multiprocessing.heap"].BufferWrapper._heap._lastpid != os.getpid()
            )

        options = {"store": "none", "preload": ["multiprocessing.heap"], **self.options}
        with Cluster(n=N, profile_dir=tmp_path / "profile", **options) as rc:
            has_supervisor = not self.dies_together
            if has_supervisor:
                rc.shutdown([0], restart=True, block=True)
                wait_until(rc, lambda: N in rc.ids)
            assert rc[:].apply_sync(is_inherited) == [has_supervisor] * N

    def test_engines_are_what_they_were_told_to_be(self, tmp_path: Path) -> None:
        told = "text = 'with \"quotes\" and $HOME'\nnumber = 7  # s3cret"
        cluster = Cluster(
            n=N,
            profile_dir=tmp_path / "profile",
            store="none",
            labels=["big"],
            startup_code=told,
            **self.options,
        )
        with cluster as rc:
            assert (
                rc[:].pull(("text", "number"), block=True)
                == [['with "quotes" and $HOME', 7]] * N
            )
            assert rc.load_balanced_view(labels=["big"]).apply_sync(abs, -1) == 1
            for process in psutil.process_iter():  # all users of a host can read these
                assert "s3cret" not in " ".join(words_of(process))

    def test_a_set_is_restarted_with_the_same_options(self, cluster: Cluster) -> None:
        with cluster as rc:
            before = rc[:].apply_sync(os.getpid)
            cluster.restart_engines_sync()
            wait_until(rc, lambda: len(rc.ids) == N and rc.ids[0] >= N)
            assert set(rc[:].apply_sync(os.getpid)).isdisjoint(before)

    def test_a_signal_reaches_what_engines_do(self, cluster: Cluster, tmp_path: Path) -> None:
        def wait_long(directory: str, pid_of: Any) -> None:
            Path(directory, f"begun-{pid_of()}").touch()
            while True:  # Python handles a signal that just precedes a sleep only after it
                time.sleep(0.05)

        with cluster as rc:
            result = rc[:].apply_async(wait_long, str(tmp_path), os.getpid)
            wait_until(rc, lambda: len(list(tmp_path.glob("begun-*"))) == N)
            cluster.signal_engines_sync(signal.SIGINT)
            with pytest.raises(CompositeError) as caught:
                result.get(TIMEOUT_S)
            assert str(caught.value).count("KeyboardInterrupt") == N
            assert rc[:].apply_sync(lambda: 1) == [1] * N

    def test_another_process_takes_a_cluster_up_and_stops_it(self, tmp_path: Path) -> None:
        profile_dir = tmp_path / "my profile"
        cluster = Cluster(
            n=N, profile_dir=profile_dir, store="none", shutdown_atexit=False, **self.options
        )
        cluster.start_cluster_sync()
        try:
            other = Cluster.from_file(profile_dir=profile_dir)
            with other.connect_client_sync() as rc:
                other.wait_for_engines_sync(rc, N)
                pids = rc[:].apply_sync(os.getpid)
                assert [each.n for each in other.engine_sets.values()] == [N]
            other.stop_cluster_sync()
            deadline_s = time.monotonic() + TIMEOUT_S
            while any(map(process_started, pids)):
                assert time.monotonic() < deadline_s
                time.sleep(0.01)
        finally:
            cluster.stop_cluster_sync()

    def test_an_engine_that_is_killed_is_told_of(self, cluster: Cluster) -> None:
        with cluster as rc:
            victim = rc.ids[0]
            pid = rc[victim].apply_sync(os.getpid)
            result = rc[victim].apply_async(time.sleep, TIMEOUT_S)
            psutil.Process(pid).kill()
            with pytest.raises(EngineError, match=f"engine {victim} "):
                result.get(TIMEOUT_S)
            if self.dies_together:
                wait_until(rc, lambda: len(rc.ids) == N and min(rc.ids) >= N)
            assert rc[rc.ids[-1]].apply_sync(lambda: 1) == 1

    def test_a_supervisor_that_is_killed_is_replaced_with_its_engines(
        self, cluster: Cluster
    ) -> None:
        with cluster as rc:
            before = pids_of(rc)
            supervisor = psutil.Process(next(iter(before.values()))).parent()
            assert supervisor is not None
            children = {child.pid for child in children_of(supervisor.pid)}
            lost = {engine_id for engine_id, pid in before.items() if pid in children}
            assert lost
            supervisor.kill()
            wait_until(rc, lambda: len(rc.ids) == N and not lost & {*rc.ids})
            after = pids_of(rc)
            assert rc[:].apply_sync(os.getpid) == [*after.values()]
            assert all(after[e] == pid for e, pid in before.items() if e not in lost)


class VariantSuite(LauncherSuite):
    """For further options of a launcher that also passes the whole `LauncherSuite`.

    It leaves out what a supervisor does by itself, and what only repeats a start and a stop.
    """

    test_engines_and_replacements_inherit_preloaded_modules = None  # type: ignore[assignment]
    test_an_engine_that_is_killed_is_told_of = None  # type: ignore[assignment]
    test_a_set_is_restarted_with_the_same_options = None  # type: ignore[assignment]


class GraceSuite:
    """For launchers whose engines are ended by a supervisor that we ask to."""

    options: dict[str, Any]

    def test_what_cleans_up_when_it_is_ended_has_the_time_that_is_configured(
        self, tmp_path: Path
    ) -> None:
        def work(directory: str) -> None:
            def clean_up(*_: object) -> None:
                time.sleep(4)
                Path(directory, "cleaned").touch()
                os._exit(0)

            signal.signal(signal.SIGTERM, clean_up)
            Path(directory, "begun").touch()
            time.sleep(TIMEOUT_S)

        profile_dir = tmp_path / "profile"
        grace = {"Cluster": {"stop_grace_s": 60.0}}
        with Cluster(
            n=1, profile_dir=profile_dir, store="none", config=grace, **self.options
        ) as rc:
            rc[0].apply_async(work, str(tmp_path))
            wait_until(rc, (tmp_path / "begun").exists)
            Cluster.from_file(profile_dir=profile_dir).stop_engines_sync()
            assert (tmp_path / "cleaned").exists()
