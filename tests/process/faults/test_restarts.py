"""A controller that is killed is started again by whoever has started it."""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import numpy
import psutil
import pytest
from helpers_controllers import wait_for
from helpers_processes import processes_of
from helpers_variants import extended

from parallelz import Client, Cluster, ClusterError, TaskLost

pytestmark = [
    pytest.mark.process,
    pytest.mark.filterwarnings("ignore:the controller has not answered"),  # on a busy machine
]

TIMEOUT_S = 60
BACK_TIMEOUT_S = 10.0  # less than anybody has patience for who is away


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(2, profile_dir=tmp_path / "p", store="none")
    yield cluster
    cluster.stop_cluster_sync()
    assert processes_of(tmp_path / "p") == []
    assert list((tmp_path / "p" / "security").iterdir()) == []


@pytest.fixture
def rc(cluster: Cluster) -> Iterator[Client]:
    with cluster.start_and_connect_sync() as rc:
        yield rc


def controller_pid(cluster: Cluster) -> int:
    assert cluster.controller is not None
    return cluster.controller.pid


def kill_controller(cluster: Cluster) -> None:
    psutil.Process(controller_pid(cluster)).kill()


def wait_until_back(cluster: Cluster) -> None:
    """Wait until engines have come back to the controller that was started again."""
    with cluster.connect_client_sync(timeout=TIMEOUT_S) as other:
        other.wait_for_engines(2, timeout=TIMEOUT_S)


def test_a_task_keeps_its_running_time_when_the_controller_is_killed(tmp_path: Path) -> None:
    def run_for_long() -> None:
        print("it has begun")
        time.sleep(600)

    cluster = Cluster(1, profile_dir=tmp_path)
    with cluster as rc:
        result = rc.load_balanced_view().apply_async(run_for_long)
        wait_for(lambda: bool(result.stdout))
        seen_s = time.monotonic()
        kill_controller(cluster)
        with cluster.connect_client_sync(timeout=TIMEOUT_S) as other:
            wait_for(lambda: "has been running" in other.why(result.msg_ids[0]))
        since_s = time.monotonic() - seen_s
        rc.cancel(result)
        assert result.exception() is not None
        (record,) = rc.db_query({"name": "run_for_long"}, ["started", "completed"])
    assert (record["completed"] - record["started"]).total_seconds() > since_s


def test_engines_keep_their_ids_and_names_when_the_controller_is_killed(
    cluster: Cluster, rc: Client
) -> None:
    rc[:].scatter("number", [10, 20], block=True)
    pids = rc[:].apply_sync(os.getpid)
    before = controller_pid(cluster)
    kill_controller(cluster)
    killed_s = time.monotonic()
    wait_until_back(cluster)
    assert time.monotonic() - killed_s < BACK_TIMEOUT_S
    assert controller_pid(cluster) != before
    for client in (rc, cluster.connect_client_sync()):
        with client:
            client.wait_for_engines(2, timeout=TIMEOUT_S)
            assert client.ids == [0, 1]
            assert client[:].apply_sync(os.getpid) == pids
            assert client[:].gather("number", block=True) == [10, 20]


def test_the_restart_is_told_once(
    cluster: Cluster, rc: Client, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING):
        kill_controller(cluster)
        wait_until_back(cluster)
    pid = controller_pid(cluster)
    told = [each for each in caplog.messages if "has not answered" not in each]  # if it is slow
    assert told == [
        f"the controller was killed by signal 9 (SIGKILL); started again (pid {pid})"
    ]


def test_a_controller_that_dies_too_often_is_given_up_and_everybody_learns_why(
    cluster: Cluster, rc: Client, caplog: pytest.LogCaptureFixture
) -> None:
    controller = cluster.controller
    assert controller is not None
    ended = threading.Event()
    waiting = rc[0].apply_async(time.sleep, 1000)
    waiting.add_done_callback(lambda _: ended.set())
    (engines,) = cluster.engine_sets.values()
    while not controller.has_failed:
        pid = controller.pid
        psutil.Process(pid).kill()
        while controller.pid == pid and not controller.wait(0.01):
            pass
    assert [text for text in caplog.messages if "started again (pid" not in text] == [
        controller.explain_end()
    ]
    assert (
        "It was restarted 10 times within 10 minutes, so it is not started again."
        in caplog.messages[-1]
    )
    why = "the controller has ended: .* It was restarted 10 times within 10 minutes"
    assert ended.wait(TIMEOUT_S)  # nobody waits for what cannot come any more
    submit = partial(rc.apply, abs, [-1])
    for call in (waiting.get, rc.queue_status, submit, cluster.connect_client_sync):
        with pytest.raises(ClusterError, match=why):
            call()
    assert engines.wait(TIMEOUT_S)  # they would compute for nobody
    assert repr(cluster).endswith("controller=<after>, engine_sets=['1'])>")


def test_a_cluster_from_a_file_knows_the_new_controller(cluster: Cluster, rc: Client) -> None:
    other = Cluster.from_file(profile_dir=cluster.profile_dir)
    killed = other.controller
    assert killed is not None
    kill_controller(cluster)
    assert killed.wait(TIMEOUT_S)
    wait_until_back(cluster)
    assert other.controller.pid == controller_pid(cluster)
    assert other.controller.state == "running"
    other.stop_cluster_sync()


def test_a_stop_right_after_the_kill_leaves_nothing(cluster: Cluster, rc: Client) -> None:
    kill_controller(cluster)
    cluster.stop_cluster_sync()
    assert processes_of(cluster.profile_dir) == []


@pytest.mark.extended
def test_a_stop_by_another_process_right_after_the_kill_leaves_nothing(
    cluster: Cluster, rc: Client
) -> None:
    other = Cluster.from_file(profile_dir=cluster.profile_dir)
    controller = cluster.controller
    assert controller is not None
    kill_controller(cluster)
    other.stop_cluster_sync()
    assert controller.wait(TIMEOUT_S)
    assert not controller.has_failed
    assert processes_of(cluster.profile_dir) == []


def test_a_controller_that_a_client_shut_down_stays_away(cluster: Cluster, rc: Client) -> None:
    controller = cluster.controller
    assert controller is not None
    rc.shutdown(hub=True)
    assert controller.wait(TIMEOUT_S)
    assert controller.poll() == 0


OWNER = """
import os, psutil, signal, sys
from parallelz.cluster import Cluster
cluster = Cluster(1, profile_dir=sys.argv[1], store="none", shutdown_atexit={ends})
cluster.start_and_connect_sync().close()
psutil.Process(cluster.controller.pid).kill()
"""


@pytest.mark.parametrize("ends", [True, *extended(False)])
def test_an_interpreter_that_ends_right_after_the_kill_leaves_no_stranger(
    tmp_path: Path, ends: bool
) -> None:
    profile_dir = tmp_path / "p"
    code = OWNER.format(ends=ends)
    ran = subprocess.run(
        [sys.executable, "-c", code, str(profile_dir)], timeout=TIMEOUT_S, check=True
    )
    assert ran.returncode == 0
    if not ends:
        Cluster.from_file(profile_dir=profile_dir).stop_cluster_sync()
    assert processes_of(profile_dir) == []
    assert list((profile_dir / "security").iterdir()) == []


def test_tasks_whose_large_arguments_are_lost_go_on_if_they_had_started(tmp_path: Path) -> None:
    def take(array: numpy.ndarray, path: str) -> int:
        Path(path).touch()
        while Path(path).exists():
            time.sleep(0.01)
        return len(array)

    paths = [tmp_path / name for name in ("early", "late", "never")]
    limits = {"Limits": {"client_grace_s": 3.0, "left_arguments_bytes_max": 1}}
    cluster = Cluster(2, profile_dir=tmp_path / "p", config=limits)
    with cluster as rc:
        with cluster.connect_client_sync() as gone:
            view = gone.load_balanced_view()
            arrays = [numpy.zeros(200_000 + number) for number in range(3)]
            tasks = [
                view.apply_async(take, array, str(path))
                for array, path in zip(arrays, paths, strict=True)
            ]
            ids = [task.msg_ids[0] for task in tasks]
            while not all(path.exists() for path in paths[:2]):
                time.sleep(0.01)
        kill_controller(cluster)
        paths[0].unlink()
        with pytest.raises(TaskLost, match="because they are large"):
            rc.get_result(ids[2]).get(TIMEOUT_S)
        paths[1].unlink()
        assert [rc.get_result(each).get(TIMEOUT_S) for each in ids[:2]] == [200_000, 200_001]


PUSH = """
import sys
import numpy
from parallelz import Client
rc = Client(profile_dir=sys.argv[1])
rc[:].push({"array": numpy.ones(200_000)}, block=False)
length = rc[:].apply_async(lambda: len(array))
assert length.wait_for_send(60)
print("sent", flush=True)
print(length.get(60))
"""


def test_direct_tasks_keep_their_order_if_their_client_comes_back_late(tmp_path: Path) -> None:
    """The history lacks the large array, so the client has to send it again."""
    gate = tmp_path / "gate"
    gate.touch()

    def wait(path: str) -> None:
        while os.path.exists(path):
            time.sleep(0.01)

    with Cluster(1, profile_dir=tmp_path / "p") as rc:
        rc[:].apply_async(wait, str(gate))
        command = [sys.executable, "-c", PUSH, str(rc.cluster.profile_dir)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as program:
            assert program.stdout is not None
            assert program.stdout.readline() == "sent\n"
            psutil.Process(program.pid).suspend()
            kill_controller(rc.cluster)
            gate.unlink()
            assert rc.load_balanced_view().apply_sync(abs, -1) == 1  # others go on without it
            psutil.Process(program.pid).resume()
            assert program.stdout.read() == "[200000]\n"
