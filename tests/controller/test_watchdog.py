"""What stands between a controller and the login by which it was started."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
import psutil
import pytest
from helpers_processes import children_of

from parallelz.controller.options import ControllerOptions
from parallelz.controller.watchdog import secrets_for, take_place
from parallelz.errors import ClusterError
from parallelz.options.history import HistoryOptions
from parallelz.options.option import to_json
from parallelz.transport import remote_controller as remote
from parallelz.transport.remote_controller import Lines, StartOrder
from parallelz.transport.security import ClusterSecrets, remove_runtime_dir

pytestmark = pytest.mark.posix(reason="Windows has only the local launcher")

TIMEOUT_S = 30
CODE = """
import sys
from parallelz.controller import watchdog
from parallelz.transport import remote_controller as remote
remote.RETURN_GRACE_S, remote.SILENCE_S = map(float, sys.argv[1:])
sys.exit(watchdog.main())
"""


def order_for(tmp_path: Path) -> StartOrder:
    runtime_dir = tmp_path / "parallelz-run"
    options = to_json(ControllerOptions(history=HistoryOptions("none")))
    return StartOrder(str(runtime_dir), str(tmp_path / "p"), "", options)


class Running:
    """A watchdog as a process, and a keeper's view of it."""

    def __init__(self, *, grace_s: float = TIMEOUT_S, silence_s: float = TIMEOUT_S) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-c", CODE, str(grace_s), str(silence_s)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )

    def say(self, line: bytes) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(line + b"\n")
        self.process.stdin.flush()

    def hear(self) -> bytes:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line.startswith(remote.MARK), line
        return line.removeprefix(remote.MARK).strip()

    def order(self, order: StartOrder) -> ClusterSecrets:
        """Have it start a controller."""
        self.say(msgspec.json.encode(order))
        return msgspec.json.decode(self.hear(), type=ClusterSecrets)

    def begin(self, order: StartOrder) -> ClusterSecrets:
        """Have it start a controller, and wait until that listens."""
        secrets = self.order(order)
        assert self.hear() == remote.READY
        return secrets

    def close(self) -> None:
        """Be gone, as a keeper that is killed."""
        assert self.process.stdin is not None
        self.process.stdin.close()

    def end(self) -> int:
        return self.process.wait(TIMEOUT_S)

    def log(self) -> str:
        assert self.process.stderr is not None
        return self.process.stderr.read().decode()


@pytest.fixture
def watchdogs() -> Iterator[list[Running]]:
    watchdogs: list[Running] = []
    yield watchdogs
    for each in watchdogs:
        if each.process.poll() is None:
            each.process.terminate()
        for pipe in (each.process.stdin, each.process.stdout, each.process.stderr):
            assert pipe is not None
            pipe.close()
        each.process.wait(TIMEOUT_S)


@pytest.mark.process
def test_a_controller_is_started_and_ended_as_it_is_told(
    tmp_path: Path, watchdogs: list[Running]
) -> None:
    watchdogs.append(watchdog := Running())
    secrets = watchdog.begin(order_for(tmp_path))
    directory = tmp_path / "parallelz-run"
    assert secrets.infos["client"].ipc_url == f"ipc://{directory}/controller.sock"
    assert {path.stat().st_mode & 0o177 for path in directory.glob("*.json")} == {0}
    watchdog.say(remote.END)
    assert watchdog.end() == 0
    assert not directory.exists()
    assert list((tmp_path / "p" / "security").iterdir()) == []


@pytest.mark.process
def test_a_watchdog_ends_on_a_signal_that_does_not_come_alone(
    tmp_path: Path, watchdogs: list[Running]
) -> None:
    watchdogs.append(watchdog := Running())
    watchdog.begin(order_for(tmp_path))
    # As if its controller had been stopped at the same time.
    for number in (signal.SIGSTOP, signal.SIGCHLD, signal.SIGTERM, signal.SIGCONT):
        watchdog.process.send_signal(number)
    assert watchdog.end() == 0


@pytest.mark.process
@pytest.mark.parametrize("how", ["gone", "silent"])
def test_without_a_keeper_the_controller_ends(
    tmp_path: Path, watchdogs: list[Running], how: str
) -> None:
    watchdog = Running(grace_s=0.2, silence_s=0.2 if how == "silent" else TIMEOUT_S)
    watchdogs.append(watchdog)
    if how == "gone":
        watchdog.begin(order_for(tmp_path))
        watchdog.close()
    else:
        watchdog.order(
            order_for(tmp_path)
        )  # its time may be over before the controller listens
    assert watchdog.end() == remote.LOST
    assert not (tmp_path / "parallelz-run").exists()
    assert "the keeper is gone" in watchdog.log()


@pytest.mark.process
def test_a_keeper_that_is_heard_again_was_only_slow(
    tmp_path: Path, watchdogs: list[Running]
) -> None:
    watchdogs.append(watchdog := Running(silence_s=0.1))
    watchdog.begin(order_for(tmp_path))
    assert watchdog.process.stderr is not None
    while b"has been silent" not in watchdog.process.stderr.readline():
        pass
    watchdog.say(remote.STILL_HERE)
    while b"the keeper has returned" not in watchdog.process.stderr.readline():
        pass
    watchdog.say(remote.END)
    assert watchdog.end() == 0


@pytest.mark.process
def test_another_watchdog_takes_the_place_of_one_that_was_left(
    tmp_path: Path, watchdogs: list[Running]
) -> None:
    watchdogs.append(first := Running())
    before = first.begin(order_for(tmp_path))
    first.close()
    watchdogs.append(second := Running())
    order = msgspec.structs.replace(order_for(tmp_path), secrets=before, resume=True)
    after = second.begin(order)
    assert first.end() < 0
    assert after.infos["engine"].token == before.infos["engine"].token
    second.say(remote.END)
    assert second.end() == 0
    assert not (tmp_path / "parallelz-run").exists()


@pytest.mark.process
def test_who_withdraws_an_order_wants_no_controller_at_all(
    tmp_path: Path, watchdogs: list[Running]
) -> None:
    watchdogs.append(first := Running())
    before = first.begin(order_for(tmp_path))
    first.close()
    watchdogs.append(second := Running())
    order = msgspec.structs.replace(order_for(tmp_path), secrets=before, resume=True)
    second.say(msgspec.json.encode(order) + b"\n" + remote.END)
    assert second.end() == 0
    assert first.end() == 0
    assert not (tmp_path / "parallelz-run").exists()


@pytest.mark.process
def test_further_signals_do_not_make_a_stop_look_like_a_crash(
    tmp_path: Path, watchdogs: list[Running]
) -> None:
    watchdogs.append(watchdog := Running())
    watchdog.begin(order_for(tmp_path))
    (controller,) = children_of(watchdog.process.pid)
    with contextlib.suppress(psutil.NoSuchProcess):
        while True:
            controller.terminate()
            time.sleep(0.001)  # often enough to hit each stage of its end
    assert watchdog.end() == 0


@pytest.mark.process
@pytest.mark.parametrize("said", [b"", b"nonsense\n"], ids=["nothing", "nonsense"])
def test_without_an_order_nothing_is_started(watchdogs: list[Running], said: bytes) -> None:
    watchdogs.append(watchdog := Running())
    assert watchdog.process.stdin is not None
    watchdog.process.stdin.write(said)
    watchdog.close()
    assert watchdog.end() == 1
    assert "! " in watchdog.log()


def test_a_directory_that_others_can_enter_is_refused(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    with pytest.raises(ClusterError, match="must belong to this user"):
        take_place(tmp_path)


def test_a_link_is_not_followed(tmp_path: Path) -> None:
    (tmp_path / "own").mkdir(mode=0o700)
    (tmp_path / "link").symlink_to(tmp_path / "own")
    with pytest.raises(ClusterError, match="must belong to this user"):
        take_place(tmp_path / "link")


def test_secrets_of_before_are_kept_and_lead_to_the_socket_here(tmp_path: Path) -> None:
    order = order_for(tmp_path)
    first = secrets_for(order)
    seen = msgspec.structs.replace(
        first,
        infos={
            role: msgspec.structs.replace(info, ipc_url="ipc:///elsewhere", host_id="there")
            for role, info in first.infos.items()
        },
    )
    again = secrets_for(msgspec.structs.replace(order, secrets=seen))
    assert again == first
    assert {info.shared_memory for info in again.infos.values()} == {""}
    remove_runtime_dir(Path(order.runtime_dir))


def test_lines_come_whole() -> None:
    reading, writing = os.pipe()
    lines = Lines(reading)
    os.write(writing, b"one\ntw")
    assert lines.receive() == [b"one"]
    os.write(writing, b"o\n\n")
    assert lines.receive() == [b"two", b""]
    os.close(writing)
    assert lines.receive() is None
    os.close(reading)
