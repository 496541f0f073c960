"""How sidecars beside engines start and end; an idle one stands for those of dask and Ray."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import warnings
from collections.abc import Iterator, Sequence
from pathlib import Path

import psutil
import pytest
from helpers_gate import wait_at
from helpers_sidecars import check_all_have_ended, sidecars
from helpers_variants import extended

from parallelz import AsyncResult, Client, Cluster
from parallelz.client.sidecars.group import Sidecars, chosen_engines
from parallelz.errors import ClusterError
from parallelz.sidecars.nanny import FOLLOWER, greet
from parallelz.system.processes.process_signals import SIGKILL

pytestmark = [pytest.mark.process, pytest.mark.posix(reason="Windows has no sidecars")]

SIDECAR = "idle_sidecar"
PROGRAM = """
import os, sys
from parallelz import Client
from parallelz.client.sidecars.group import Sidecars, chosen_engines
def start():
    rc = Client(profile_dir=sys.argv[1])
    chosen = chosen_engines(rc.connection, "all")
    Sidecars(rc.connection, "idle", []).lead("idle_sidecar", "", chosen)
start()
print("started", flush=True)
sys.stdin.read()
"""


@pytest.fixture(scope="module", autouse=True)
def _importable_sidecar() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(Path(__file__).parents[2] / "support"))
        yield


@pytest.fixture
def idle(rc: Client) -> Iterator[Sidecars]:
    """Return sidecars that are not started yet; check that nothing stays of them."""
    idle = Sidecars(rc.connection, "idle", ["cloudpickle"])
    yield idle
    idle.close()
    check_all_have_ended()


def start_both(rc: Client, idle: Sidecars, way: str = "") -> None:
    both = chosen_engines(rc.connection, "all")
    idle.lead(SIDECAR, way, both)
    idle.start(SIDECAR, [(way, [each]) for each in both])


def test_sidecars_end_with_all_that_they_have_started(rc: Client, idle: Sidecars) -> None:
    start_both(rc, idle)
    assert sum(command == "sleep 1000" for command in sidecars()) == 3
    assert idle.are_alive
    idle.close()
    assert sidecars() == []
    assert not idle.are_alive
    idle.close()


def test_a_sidecar_that_does_not_end_is_killed(rc: Client, idle: Sidecars) -> None:
    start_both(rc, idle, "ignores")
    idle.close()
    assert sidecars() == []


@pytest.mark.filterwarnings("ignore:idle starts when an engine has ended")
def test_engines_with_sidecars_stay_although_they_are_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("parallelz.cluster.scaling.autoscaler.POLL_PERIOD_S", 0.2)
    with Cluster(n=1, n_max=2, idle_timeout=0.5, profile_dir=tmp_path) as rc:
        blocking = rc.load_balanced_view().map_async(wait_at, [tmp_path / "gate"] * 2)
        rc.wait_for_engines(2, timeout=60)
        idle = Sidecars(rc.connection, "idle", [])
        wait_for_sidecars = idle._answers

        def free_engines_and_wait(results: Sequence[AsyncResult]) -> object:
            (tmp_path / "gate").touch()  # not earlier: the engine must not be idle before
            return wait_for_sidecars(results)

        monkeypatch.setattr(idle, "_answers", free_engines_and_wait)
        idle.lead(SIDECAR, "", chosen_engines(rc.connection, [1]))
        blocking.get(60)
        time.sleep(1.5)  # several times as long as others may be idle
        assert idle.are_alive
        idle.close()


@pytest.mark.posix(reason="it forks")
def test_sidecars_belong_to_one_process_only(rc: Client, idle: Sidecars) -> None:
    start_both(rc, idle)
    before, (wait_end, go_end) = sidecars(), os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            rc.close()
            os.write(go_end, b"closed")
            signal.pause()
        finally:
            os._exit(1)
    try:
        assert os.read(wait_end, 10) == b"closed"
        assert rc[:].apply_sync(abs, -1) == [1, 1]
        assert sidecars() == before
        assert idle.are_alive
        idle.close()
        check_all_have_ended()  # although the other process is there
    finally:
        os.kill(pid, SIGKILL)
        os.waitpid(pid, 0)
        os.close(wait_end)
        os.close(go_end)


@pytest.mark.parametrize("way", [SIGKILL, 0, *extended(signal.SIGTERM)], ids=str)
def test_sidecars_end_with_the_program_of_their_client(rc: Client, way: int) -> None:
    profile_dir = Path(rc.connection.origin).parent.parent
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM, str(profile_dir)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as program:
        assert program.stdout is not None
        assert program.stdout.readline() == b"started\n"
        assert sidecars() != []
        if way:
            program.send_signal(way)
        else:
            program.communicate()
    check_all_have_ended()


def test_strangers_can_neither_keep_nor_end_sidecars(rc: Client, idle: Sidecars) -> None:
    start_both(rc, idle)
    assert idle.head is not None
    for greeting in (b"", b"GET / HTTP/1.1\r\n\r\n", b"0" * 65):
        with socket.create_connection(idle.head) as stranger:
            stranger.sendall(greeting)
            if greeting:
                stranger.settimeout(10)
                with contextlib.suppress(ConnectionResetError):
                    assert stranger.recv(1) == b""
    assert idle.are_alive
    rc[:].apply_sync(abs, -1)
    assert len(sidecars()) > 3


def test_a_stranger_who_speaks_slowly_cannot_keep_sidecars(rc: Client, idle: Sidecars) -> None:
    start_both(rc, idle)
    assert idle.head is not None
    ended = threading.Event()

    def speak(stranger: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while not ended.wait(0.3):
                stranger.sendall(b"0")

    with socket.create_connection(idle.head) as stranger:
        speaker = threading.Thread(target=speak, args=[stranger])
        speaker.start()
        time.sleep(0.5)
        start_s = time.monotonic()
        idle.close()
        ended.set()
        speaker.join()
    assert time.monotonic() - start_s < 10
    assert sidecars() == []


@contextlib.contextmanager
def busy_engine(rc: Client, go: Path) -> Iterator[None]:
    """Keep one engine busy until the end of the block."""

    begun = go.with_name("begun")

    def wait() -> None:
        begun.touch()
        while not os.path.exists(go):
            time.sleep(0.01)

    busy = rc[1].apply_async(wait)
    wait_at(begun)
    yield
    go.touch()
    busy.get(10)


def test_busy_engines_get_their_sidecars_later(
    rc: Client, idle: Sidecars, tmp_path: Path
) -> None:
    expected = "1 of 2 engines are busy; idle starts beside them when"
    with busy_engine(rc, tmp_path / "go"):
        with pytest.warns(UserWarning, match=expected):
            start_both(rc, idle)
        assert idle.late_count == 1
    give_up_s = time.monotonic() + 10
    while idle.late_count:
        assert time.monotonic() < give_up_s
    assert sum(command == "sleep 1000" for command in sidecars()) == 3


def test_a_start_that_waits_for_a_busy_engine_says_so(
    rc: Client, idle: Sidecars, tmp_path: Path
) -> None:
    said = []

    def free_engine(warning: Warning, *_: object) -> None:
        said.append(str(warning))
        (tmp_path / "go").touch()

    with busy_engine(rc, tmp_path / "go"), warnings.catch_warnings(action="always"):
        warnings.showwarning = free_engine
        idle.lead(SIDECAR, "", chosen_engines(rc.connection, 1))
    assert said[0].startswith("idle starts when an engine has ended its")


def test_sidecars_that_are_not_needed_any_more_do_not_start(
    rc: Client, idle: Sidecars, tmp_path: Path
) -> None:
    with busy_engine(rc, tmp_path / "go"):
        with pytest.warns(UserWarning, match="busy"):
            start_both(rc, idle)
        idle.close()
    rc[:].apply_sync(abs, -1)
    assert sidecars() == []


@pytest.mark.parametrize(
    ("way", "cause"), [("fails", "no room for it"), ("dies", "it ended at once; see the log")]
)
def test_the_cause_is_told_if_a_sidecar_cannot_start(
    rc: Client, idle: Sidecars, way: str, cause: str
) -> None:
    with pytest.raises(ClusterError, match=f"idle could not start on .*: {cause}"):
        idle.lead(SIDECAR, way, chosen_engines(rc.connection, "all"))


def test_a_library_that_the_engines_lack_is_named(rc: Client, idle: Sidecars) -> None:
    idle.versions |= {"flowers": "2.0", "cloudpickle": "1.0"}
    with pytest.raises(ClusterError) as caught:
        idle.lead(SIDECAR, "", chosen_engines(rc.connection, "all"))
    text = str(caught.value)
    assert text.startswith("idle needs the same version everywhere, but the engines on ")
    assert "no flowers" in text
    assert text.endswith(f"{sys.executable} -m pip install cloudpickle==1.0 flowers==2.0")


def test_another_python_is_named(rc: Client, idle: Sidecars) -> None:
    idle.versions["python"] = "3.7"
    with pytest.raises(
        ClusterError, match=r"same Python everywhere, but this is 3\.7, and the"
    ):
        idle.lead(SIDECAR, "", chosen_engines(rc.connection, "all"))


class TestWithOwnCluster:
    """These harm their cluster, or read all of its history."""

    @pytest.fixture
    def rc(self, tmp_path: Path) -> Iterator[Client]:
        with Cluster(n=2, profile_dir=tmp_path / "profile") as rc:
            yield rc

    def test_the_history_has_no_secrets_of_sidecars(self, rc: Client, idle: Sidecars) -> None:
        start_both(rc, idle, "a password")
        assert len(rc.hub_history()) == 3
        files = [
            path for path in Path(rc.connection.origin).parents[1].rglob("*") if path.is_file()
        ]
        assert any("sqlite" in path.name for path in files)
        found = [
            path.name
            for path in files
            for secret in (idle._secret, b"a password")
            if secret in path.read_bytes()
        ]
        assert found == []

    def test_sidecars_outlive_an_engine(self, rc: Client, idle: Sidecars) -> None:
        start_both(rc, idle)
        before = sidecars()
        rc.shutdown(rc.ids[0], restart=True, block=True)
        rc.wait_for_engines(2, timeout=20)
        assert sidecars() == before

    def test_sidecars_end_with_the_supervisor_of_their_engines(
        self, rc: Client, idle: Sidecars
    ) -> None:
        left = threading.Event()
        idle.at_end.append(left.set)
        start_both(rc, idle)
        os.kill(rc[0].apply_sync(os.getppid), SIGKILL)
        check_all_have_ended()
        assert left.wait(5)

    @pytest.mark.linux(reason="it sets a limit of another process")
    def test_there_may_be_more_sidecars_than_open_files_by_default(
        self, rc: Client, idle: Sidecars
    ) -> None:
        for pid in rc[:].apply_sync(os.getpid):
            process = psutil.Process(pid)
            process.rlimit(psutil.RLIMIT_NOFILE, (64, process.rlimit(psutil.RLIMIT_NOFILE)[1]))
        idle.lead(SIDECAR, "", chosen_engines(rc.connection, "all"))
        assert idle.head is not None
        with contextlib.ExitStack() as links:
            first, *_ = [
                links.enter_context(greet(idle.head, idle._secret, FOLLOWER))
                for _ in range(100)
            ]
            first.settimeout(1.0)
            with pytest.raises(TimeoutError):  # otherwise the head has told it to end
                first.recv(1)
