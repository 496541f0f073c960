"""Clusters with n=0, which have engines only while there is work."""

from __future__ import annotations

import contextlib
import operator
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from helpers_launchers import TIMEOUT_S, wait_until

from parallelz import Client, Cluster, ClusterError, EngineError
from parallelz.client import last_tasks
from parallelz.client.wire.queries import ask_state

SUBMIT_AND_LEAVE = """\
import sys
from parallelz import Cluster

cluster = Cluster(n=0, n_max=1, profile_dir=sys.argv[1], shutdown_atexit=False)
rc = cluster.start_and_connect_sync()
rc.load_balanced_view().map_async(abs, [-1, -2], save_as="night")
"""


@pytest.mark.filterwarnings("ignore:the cluster waits")
def test_engines_come_for_each_wave_of_tasks_and_the_block_waits(tmp_path: Path) -> None:
    with Cluster(n=0, n_max=1, idle_timeout=0.1, profile_dir=tmp_path) as rc:
        assert rc.ids == []
        view = rc.load_balanced_view()
        assert view.reduce(operator.add, range(5)) == 10
        wait_until(rc, lambda: not rc.ids)
        last = view.apply_async(abs, -1)
    assert last.get(0) == 1


@pytest.mark.filterwarnings("ignore:the cluster waits")
def test_the_block_waits_for_an_engine_that_joins_just_after_none_was_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def answer_late(*question: Any) -> str:
        answer = ask_state(*question)
        rc.wait_for_engines(1, timeout=TIMEOUT_S)
        return answer

    monkeypatch.setattr(last_tasks, "ask_state", answer_late)
    monkeypatch.setattr(last_tasks, "STEP_S", 0.01)
    with Cluster(n=0, n_max=1, profile_dir=tmp_path) as rc:
        result = rc.load_balanced_view().apply_async(time.sleep, 0.5)
    assert result.successful()


@pytest.mark.filterwarnings("ignore:your program has changed")
def test_later_engines_work_where_the_cluster_was_started(tmp_path: Path) -> None:
    first = Path.cwd()
    with Cluster(n=0, n_max=1, profile_dir=tmp_path) as rc, contextlib.chdir(tmp_path):
        assert rc.load_balanced_view().apply_sync(Path.cwd) == first


def test_tasks_fail_if_no_engine_can_start(tmp_path: Path) -> None:
    with Cluster(n=0, n_max=1, startup_code="1 / 0", profile_dir=tmp_path) as rc:
        result = rc.load_balanced_view().apply_async(int)
        with pytest.raises(EngineError, match=r"(?s)3 times in a row.*ZeroDivisionError"):
            result.get(TIMEOUT_S)


@pytest.mark.posix(reason="Windows has no watcher")
def test_engines_start_after_the_program_has_left(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))  # for the saved map
    subprocess.run([sys.executable, "-c", SUBMIT_AND_LEAVE, tmp_path], check=True)
    cluster = Cluster.from_file(profile_dir=tmp_path)
    try:
        with Client(profile_dir=tmp_path) as rc:
            assert rc.get_result("night").get(TIMEOUT_S) == [1, 2]
    finally:
        cluster.stop_cluster_sync()


@pytest.mark.posix(reason="Windows has only the local launcher")
@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"n_max": None}, "also give n_max"),
        ({"engines": "slurm"}, "no program 'sbatch'"),
        ({"engines": "slurm", "launcher_options": {"walltime": "long"}}, "not a walltime"),
    ],
)
def test_mistakes_show_before_the_first_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any], said: str
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ClusterError, match=said):
        Cluster(**{"n": 0, "n_max": 1, **options}, profile_dir=tmp_path).start_cluster_sync()


def test_an_initializer_is_pointed_to_its_method() -> None:
    with pytest.raises(TypeError, match=r"'initializer': to set up every.*add_initializer"):
        Cluster(initializer=print)
