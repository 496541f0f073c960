"""When the supervisor of a set of engines is replaced: shown with a script in its place."""

from __future__ import annotations

import errno
import os
import queue
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from parallelz import settings
from parallelz.launch import cluster_file
from parallelz.launch.cluster_file import ClusterFacts
from parallelz.launch.launcher import LaunchContext
from parallelz.launch.local import engines as local
from parallelz.launch.local.engines import LocalEngines

TIMEOUT_S = 10


class ScriptEngines(LocalEngines):
    """Sleeps in the place of a supervisor; what it is to write down may find no room."""

    def __init__(self, profile_dir: Path) -> None:
        self.profile_dir = profile_dir
        self.socket_dir = cluster_file.establish(profile_dir, "")
        super().__init__(LaunchContext(profile_dir, "", os.getpid()), 1)
        self.failures_left = 0
        self.unwritten: list[int] = []
        self.written: queue.SimpleQueue[int] = queue.SimpleQueue()

    def _command(self, log_dir: str) -> list[str]:
        return [sys.executable, "-c", "import time; time.sleep(60)"]

    @contextmanager
    def changing(self) -> Iterator[ClusterFacts]:
        with cluster_file.changing(self.profile_dir, "", socket_dir=self.socket_dir) as facts:
            yield facts
            if self.failures_left:
                self.failures_left -= 1
                self.unwritten.append(self.pid)
                raise OSError(errno.ENOSPC, "No space left on device")
        self.written.put(facts.engine_sets["1"].pid)


@pytest.fixture
def engines(tmp_path: Path) -> Iterator[ScriptEngines]:
    engines = ScriptEngines(tmp_path / "p")
    engines.keep_alive(engines.changing)
    with engines.changing() as facts:
        engines.start()
        facts.engine_sets["1"] = engines.to_facts()
    assert engines.written.get(timeout=TIMEOUT_S) == engines.pid
    yield engines
    engines.stop(grace_s=0)
    cluster_file.release(tmp_path / "p", "", socket_dir=engines.socket_dir)


@pytest.mark.process
def test_a_killed_supervisor_is_replaced_as_soon_as_there_is_room(
    engines: ScriptEngines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local, "RETRY_PAUSE_MIN_S", 0.0)
    before = engines.pid
    engines.failures_left = 2
    psutil.Process(before).kill()
    assert engines.written.get(timeout=TIMEOUT_S) == engines.pid != before
    assert engines.state == "running"
    assert len(engines.unwritten) == 2
    for pid in engines.unwritten:  # nobody could stop them
        assert not psutil.pid_exists(pid)


@pytest.mark.process
@pytest.mark.posix(reason="it creates symbolic links")
def test_a_killed_supervisor_is_replaced_as_soon_as_the_cluster_file_can_be_read(
    engines: ScriptEngines, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(local, "RETRY_PAUSE_MIN_S", 0.01)
    before = engines.pid
    path = settings.cluster_file(engines.profile_dir, "")
    aside = path.rename(path.with_suffix(".aside"))
    path.symlink_to(path)  # which nobody can read
    psutil.Process(before).kill()
    give_up_s = time.monotonic() + TIMEOUT_S
    while "cannot be started again yet" not in caplog.text:
        assert time.monotonic() < give_up_s
        time.sleep(0.02)
    aside.replace(path)
    assert engines.written.get(timeout=TIMEOUT_S) == engines.pid != before
