"""Engines that die, freeze or hold the GIL, in the middle of known work."""

from __future__ import annotations

import ctypes
import operator
import os
import random
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import psutil
import pytest
from helpers_gate import wait_at
from helpers_systems import KILLED, WINDOWS
from helpers_warnings import wait_until_warned

import parallelz
from parallelz import Client, Cluster

pytestmark = pytest.mark.process

TIMEOUT_S = 30


@pytest.fixture
def rc(tmp_path: Path) -> Iterator[Client]:
    with Cluster(n=3, profile_dir=tmp_path, store="none") as rc:
        yield rc


def wait_until_gone(rc: Client, engine_id: int) -> float:
    """Return after how many seconds the client knew."""
    begin_s = time.monotonic()
    while engine_id in rc.ids:
        assert time.monotonic() - begin_s < TIMEOUT_S, "the loss was never noticed"
        rc.spin()
    return time.monotonic() - begin_s


def test_killed_engine_ends_its_task_with_the_cause(rc: Client) -> None:
    pid = rc[1].apply_sync(os.getpid)
    ar = rc[1].apply_async(time.sleep, 60)
    psutil.Process(pid).kill()
    with pytest.raises(parallelz.EngineError, match=KILLED) as info:
        ar.get(TIMEOUT_S)
    assert str(pid) in str(info.value)
    wait_until_gone(rc, 1)
    rc.wait_for_engines(3, TIMEOUT_S)
    assert rc.ids == [0, 2, 3]
    with pytest.raises(IndexError, match="No such engine"):
        rc[5]


@pytest.mark.filterwarnings("ignore:tasks wait")  # its only engine is replaced
def test_only_the_running_task_ends_with_its_engine(tmp_path: Path) -> None:
    def convert(number: int) -> object:
        import os

        import numpy as np

        if number == 200:
            os._exit(1)  # as a segmentation fault does
        # In shared memory, beside the message, or in it. The last before the crash is shared.
        size = {49: 1_000_000, 48: 20_000}.get(number % 50)
        return number if size is None else np.full(size, number)

    with Cluster(n=1, profile_dir=tmp_path, store="none") as rc:
        ar = rc.load_balanced_view().map_async(convert, range(300), chunksize=1)
        results = ar.get(TIMEOUT_S, return_exceptions=True)
    assert isinstance(results.pop(200), parallelz.EngineError)
    assert [int(np.max(result)) for result in results] == [*range(200), *range(201, 300)]


def test_exit_code_of_an_engine_is_told(rc: Client) -> None:
    with pytest.raises(parallelz.EngineError, match="exit code 7"):
        rc[0].apply_sync(os._exit, 7)


def test_an_engine_that_replaces_another_says_that_it_lacks_variables(rc: Client) -> None:
    def names_offset() -> object:
        return offset  # type: ignore[name-defined]  # noqa: F821

    rc[:]["offset"] = 10
    with pytest.raises(parallelz.EngineError):
        rc[0].apply_sync(os._exit, 1)
    wait_until_gone(rc, 0)
    rc.wait_for_engines(3, timeout=TIMEOUT_S)
    successor = rc[max(rc.ids)]
    for call in (lambda: successor.apply_sync(names_offset), lambda: successor["offset"]):
        with pytest.raises(NameError) as caught:
            call()
        assert "push or %px" in "".join(caught.value.__notes__)
    with pytest.raises(NameError) as caught:
        rc[1]["offsets"]
    assert "push or %px" not in "".join(getattr(caught.value, "__notes__", ()))


def test_a_stopped_engine_is_told_of_and_goes_on_with_its_task(
    rc: Client, tmp_path: Path
) -> None:
    pid = rc[1].apply_sync(os.getpid)
    ar = rc[1].apply_async(lambda: wait_at(tmp_path / "gate") or "done")
    psutil.Process(pid).suspend()
    try:
        command = "taskkill /F /PID" if WINDOWS else "kill -CONT"
        wait_until_warned(ar, f"engine 1 .* stopped by a signal.*{command} {pid}")
        assert rc.load_balanced_view().map_sync(abs, range(-50, 0)) == list(range(50, 0, -1))
        assert rc.ids == [0, 1, 2]
    finally:
        psutil.Process(pid).resume()
        (tmp_path / "gate").touch()
    assert ar.get(TIMEOUT_S) == "done"


def test_engine_that_holds_the_gil_is_not_taken_for_dead(rc: Client) -> None:
    def hold_gil(seconds: int) -> str:
        if WINDOWS:  # C functions that do not release the GIL
            ctypes.PyDLL("kernel32").Sleep(1000 * seconds)
        else:
            ctypes.PyDLL(None).sleep(seconds)
        return "alive"

    assert rc[0].apply_sync(hold_gil, 6) == "alive"
    assert rc.ids == [0, 1, 2]


def test_interrupt_raises_in_the_running_task_only(rc: Client, tmp_path: Path) -> None:
    begun = tmp_path / "begun"

    def work(path: str) -> None:
        import pathlib
        import time

        pathlib.Path(path).touch()
        time.sleep(60)

    ar = rc[0].apply_async(work, str(begun))
    while not begun.exists():  # placed is not yet running, and only what runs is interrupted
        rc.spin()
    rc.interrupt(0)
    with pytest.raises(parallelz.RemoteError, match="KeyboardInterrupt"):
        ar.get(TIMEOUT_S)
    assert rc[0].apply_sync(abs, -1) == 1


def test_shutdown_of_one_engine(rc: Client) -> None:
    rc.shutdown(2, block=True)
    wait_until_gone(rc, 2)
    assert rc[:].apply_sync(abs, -1) == [1, 1]


def test_tasks_with_retries_survive_the_death_of_their_engine(rc: Client) -> None:
    lv = rc.load_balanced_view()
    pids = rc[:].apply_sync(os.getpid)
    with lv.temp_flags(retries=3):
        results = [lv.apply_async(operator.mul, n, n) for n in range(300)]
        slow = [lv.apply_async(time.sleep, 0.05) for _ in range(20)]
    psutil.Process(random.Random(1).choice(pids)).kill()
    assert [ar.get(TIMEOUT_S) for ar in results] == [n * n for n in range(300)]
    assert [ar.get(TIMEOUT_S) for ar in slow] == [None] * 20


@pytest.mark.posix(reason="it uses process groups")
def test_a_task_may_end_its_own_group_of_processes(rc: Client) -> None:
    def end_children(number: int) -> int:
        child = subprocess.Popen(["sleep", "60"])
        os.killpg(os.getpgid(child.pid), number)
        return child.wait()

    pids = rc[:].apply_sync(os.getpid)
    assert rc[0].apply_sync(end_children, signal.SIGTERM) == -signal.SIGTERM
    assert rc[:].apply_sync(os.getpid) == pids
    with pytest.raises(parallelz.EngineError, match=KILLED):
        rc[0].apply_sync(end_children, signal.SIGKILL)
    assert rc[1, 2].apply_sync(os.getpid) == pids[1:]


@pytest.mark.posix(reason="it sends SIGTERM")
def test_a_program_that_ends_with_its_job_gives_no_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def solve() -> int:
        from parallelz.engine import shared_state

        shared_state.JOB_END_S = 30.0
        status = subprocess.call(["sh", "-c", "kill $$"])  # the batch system reaches it first
        os.kill(os.getppid(), signal.SIGTERM)
        return status

    monkeypatch.setenv("SLURM_JOB_ID", "7")
    cluster = Cluster(n=1, profile_dir=tmp_path, store="none")
    with cluster as rc, pytest.raises(parallelz.EngineError, match="preempted"):
        rc.load_balanced_view().apply_sync(solve)


def test_cluster_leaves_no_process(tmp_path: Path) -> None:
    with Cluster(n=2, profile_dir=tmp_path, store="none") as rc:
        pids = rc[:].apply_sync(os.getpid)
    assert not any(psutil.pid_exists(pid) for pid in pids)
    assert list((tmp_path / "security").glob("ipcontrollerz*")) == []
