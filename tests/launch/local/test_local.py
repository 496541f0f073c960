"""Processes of this host: command lines, and the life of a process and its group."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from helpers_processes import survivors

from parallelz.controller.options import ControllerOptions
from parallelz.engine.options import EngineOptions
from parallelz.errors import ClusterError
from parallelz.launch.launcher import LaunchContext, Launcher, engines_command
from parallelz.launch.local.controller import LocalController
from parallelz.launch.local.engines import LocalEngines, LocalProcess
from parallelz.options.history import HistoryOptions
from parallelz.system import calls
from parallelz.system.processes.pids import is_alive, process_started
from parallelz.system.processes.process_signals import SIGKILL
from parallelz.transport.addresses import NetworkOptions

if sys.platform != "win32":
    import resource


PLACE = LaunchContext(Path("/p"), "big", 17, "/tmp/parallelz-x")


class Script(LocalProcess):
    """A process that runs a few lines of Python."""

    def __init__(self, tmp_path: Path, code: str) -> None:
        super().__init__(PLACE, "script", {})
        self.log = tmp_path / "script.log"
        self.code = code

    def start(self) -> None:
        self._spawn([sys.executable, "-c", self.code])

    def first_line(self) -> str:
        """Wait until it has said something."""
        while "\n" not in (text := self.log.read_text()):
            assert not self.wait(0.01), self.explain_end()
        return text.partition("\n")[0]


@pytest.fixture
def scripts(tmp_path: Path) -> Iterator[list[Script]]:
    started: list[Script] = []
    yield started
    for script in started:
        script.stop(grace_s=0)


def start(scripts: list[Script], tmp_path: Path, code: str) -> Script:
    script = Script(tmp_path, code)
    script.start()
    scripts.append(script)
    return script


SLEEP = "import time; print('up', flush=True); time.sleep(60)"
STUBBORN = f"import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); {SLEEP}"


def test_a_controller_is_told_who_it_is_and_whose() -> None:
    options = ControllerOptions(NetworkOptions("*", 7), HistoryOptions("none"))
    assert LocalController(PLACE, options)._command(ready_fd=5, resume=True) == [
        *(sys.executable, "-P", "-m", "parallelz.cli.ipcontrollerz"),
        *(
            "--profile-dir",
            str(Path("/p")),
            "--cluster-id",
            "big",
            "--socket-dir",
            "/tmp/parallelz-x",
        ),
        *("--parent-pid", "17", "--ready-fd", "5", "--resume"),
        *("--options", '{"Controller":{"ip":"*","port":7},"History":{"store":"none"}}'),
    ]


def test_engines_are_told_where_their_controller_is() -> None:
    assert LocalEngines(PLACE, 3)._command("/p/log/x") == [
        *(sys.executable, "-P", "-m", "parallelz.engine.process"),
        *("--file", str(Path("/p/security/ipcontrollerz-big-engine.json")), "-n", "3"),
        *("--wait-s", "0", "--log-dir", "/p/log/x", "--parent-pid", "17"),
    ]


def test_engines_are_told_their_options() -> None:
    command = engines_command(PLACE, EngineOptions(labels=("gpu",), memory_limit=5))
    assert command[-2:] == ["--options", '{"labels":["gpu"],"memory_limit":5}']


def test_what_is_to_outlive_us_knows_no_parent() -> None:
    place = PLACE._replace(parent_pid=None)
    assert "--parent-pid" not in LocalController(place)._command()
    assert "--parent-pid" not in LocalEngines(place, 1)._command("x")


def test_a_callback_that_fails_keeps_no_other_from_being_called(caplog) -> None:
    engines, called = LocalEngines(PLACE, 1), []
    engines.on_stop(lambda: 1 / 0)
    engines.on_stop(lambda: called.append("the second"))
    engines._note_end()  # in the thread that looks after other jobs, too
    engines.on_stop(lambda: 1 / 0)
    assert called == ["the second"]
    assert len(caplog.records) == 2


def test_local_launchers_are_launchers() -> None:
    launchers: list[Launcher] = [LocalController(PLACE), LocalEngines(PLACE, 2)]
    assert [each.state for each in launchers] == ["before", "before"]


def test_a_process_is_told_from_a_later_one_with_its_pid() -> None:
    started = process_started(os.getpid())
    assert is_alive(os.getpid(), started)
    assert not is_alive(os.getpid(), f"{started}0")
    assert not is_alive(2**22 + 1, "")


@pytest.mark.posix(reason="it uses the module resource")
def test_a_process_is_not_taken_for_dead_when_no_more_files_can_be_opened() -> None:
    started = process_started(os.getpid())
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        assert is_alive(os.getpid(), started)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.mark.process
def test_a_zombie_is_not_alive(tmp_path: Path) -> None:
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as process:
        started, seen = process_started(process.pid), psutil.Process(process.pid)
        seen.kill()
        assert not survivors([seen], 30)
        assert not is_alive(process.pid, started)


@pytest.mark.process
def test_the_states_of_a_process(scripts: list[Script], tmp_path: Path) -> None:
    script = Script(tmp_path, SLEEP)
    assert script.state == "before"
    script = start(scripts, tmp_path, SLEEP)
    assert (script.state, script.poll()) == ("running", None)
    script.stop()
    assert (script.state, script.poll()) == ("after", -signal.SIGTERM)


@pytest.mark.process
def test_its_end_is_told_to_whoever_asked(scripts: list[Script], tmp_path: Path) -> None:
    told = threading.Event()
    script = start(scripts, tmp_path, "input()")
    script.on_stop(told.set)
    assert told.wait(10)
    told.clear()
    script.on_stop(told.set)
    assert told.is_set()


@pytest.mark.process
def test_what_does_not_end_when_asked_is_killed(scripts: list[Script], tmp_path: Path) -> None:
    script = start(scripts, tmp_path, STUBBORN)
    script.first_line()
    script.stop(grace_s=0.05)
    assert script.poll() == -SIGKILL


@pytest.mark.process
def test_an_early_end_is_explained_by_its_last_words(
    scripts: list[Script], tmp_path: Path
) -> None:
    script = start(scripts, tmp_path, "raise SystemExit('no such luck')")
    script.wait()
    assert "the script ended with exit code 1" in script.explain_end()
    assert "no such luck" in script.explain_end()
    assert str(script.log) in script.explain_end()


@pytest.fixture(params=["usual", "conda", "old"])
def system(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Use Python's own descriptors of processes, then the system's, and then none."""
    if request.param != "usual":
        monkeypatch.delattr(os, "pidfd_open", raising=False)
    if request.param == "old":
        monkeypatch.setattr(calls, "_PIDFD_OPEN", 10_000)  # a system call that does not exist


@pytest.mark.process
@pytest.mark.usefixtures("system")
def test_a_process_is_taken_up_by_another_launcher(
    scripts: list[Script], tmp_path: Path
) -> None:
    script = start(scripts, tmp_path, SLEEP)
    other = LocalEngines.from_facts(script.to_facts(), PLACE, set_id="1")
    assert (other.state, other.pid, other.log) == ("running", script.pid, script.log)
    assert not other.wait(0.01)
    other.stop()
    assert script.wait(10)
    assert other.wait(10)
    late = LocalEngines.from_facts(script.to_facts(), PLACE, set_id="1")
    assert (late.state, late.poll()) == ("after", 0)


@pytest.mark.process
@pytest.mark.posix(reason="it uses process groups")
def test_a_terminal_s_ctrl_c_does_not_reach_it(scripts: list[Script], tmp_path: Path) -> None:
    script = start(scripts, tmp_path, SLEEP)
    assert os.getsid(script.pid) == script.pid != os.getsid(0)


@pytest.mark.process
def test_the_log_before_this_one_is_kept(scripts: list[Script], tmp_path: Path) -> None:
    for word in ("first", "second", "third"):
        start(scripts, tmp_path, f"print('{word}')").wait()
    assert (tmp_path / "script.log").read_text() == "third\n"
    assert (tmp_path / "script.log.previous").read_text() == "second\n"


def test_what_cannot_be_started_says_why(tmp_path: Path) -> None:
    script = Script(tmp_path, "")
    with pytest.raises(
        ClusterError, match=r"cannot start the script: .*(No such file|WinError [23])"
    ):
        script._spawn(["/no/such/program"])
    assert script.state == "before"


@pytest.mark.process
def test_an_interrupt_while_it_is_started_comes_when_it_is_known(
    scripts: list[Script], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    popen = subprocess.Popen

    def interrupted(*args: object, **kwargs: object) -> object:
        process = popen(*args, **kwargs)  # type: ignore[call-overload]
        signal.raise_signal(signal.SIGINT)
        return process

    monkeypatch.setattr(subprocess, "Popen", interrupted)
    script = Script(tmp_path, SLEEP)
    scripts.append(script)
    with pytest.raises(KeyboardInterrupt):
        script.start()
    assert script.state == "running"
