"""A supervisor ends its engines when told to, replaces them, and watches over their memory."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import psutil
import pytest
from helpers_engine import TIMEOUT_S, FakeController, Gate, call, start_engines
from helpers_processes import survivors
from helpers_systems import KILLED, KILLED_STATUS
from helpers_variants import extended

from parallelz.engine.crash_log.log import CrashLog
from parallelz.engine.options import EngineOptions
from parallelz.engine.slots import Slot
from parallelz.engine.supervisor.children import PAUSE_MIN_S, Child
from parallelz.ids import SessionId, TaskId
from parallelz.options.option import as_arguments, to_json
from parallelz.protocol.messages import (
    EndEngine,
    EngineDied,
    SendSignal,
    SignalSent,
    StopEngine,
    Supervises,
)
from parallelz.system.processes.children import keep_by_pid
from parallelz.system.processes.descendants import ProcessTree, UsageMeter, memory_of
from parallelz.system.processes.process_signals import SIGKILL
from parallelz.worker.exit_causes import EXIT_STARTUP

if sys.platform != "win32":
    import resource


Start = Callable[..., subprocess.Popen[bytes]]


@pytest.fixture
def controller(tmp_path: Path) -> Iterator[FakeController]:
    controller = FakeController(tmp_path)
    controller.write_file(tmp_path / "engine.json")
    yield controller
    controller.close()


@pytest.fixture
def start(controller: FakeController, tmp_path: Path) -> Iterator[Start]:
    """Return what starts a supervisor and waits for its first engine."""
    with ExitStack() as stack:

        def start(*arguments: str) -> subprocess.Popen[bytes]:
            process = stack.enter_context(start_engines(tmp_path / "engine.json", *arguments))
            stack.callback(process.communicate)
            stack.callback(process.terminate)
            controller.line("engine", "control")
            controller.line("engine", "bulk")
            return process

        yield start


@pytest.fixture
def gate(tmp_path: Path) -> Iterator[Gate]:
    gate = Gate(tmp_path / "gate")
    yield gate
    gate.let_go()


def replacement(controller: FakeController, *earlier: str) -> SessionId:
    """Wait until the supervisor tells of an engine that is none of these."""
    while True:
        for session_id in controller.heard(Supervises).session_ids:
            if session_id not in earlier:
                return session_id


@pytest.mark.process
def test_supervisor_tells_which_engines_are_its_children(
    controller: FakeController, start: Start
) -> None:
    start("-n", "2")
    session_ids = controller.heard(Supervises).session_ids
    assert len(session_ids) == 2
    for session_id in session_ids:
        controller.line("engine", "bulk", session_id)


@pytest.mark.process
def test_supervisor_tells_its_children_to_each_controller(
    controller: FakeController, start: Start
) -> None:
    start()
    session_ids = controller.heard(Supervises).session_ids
    controller.ask_supervisor_again()
    assert controller.heard(Supervises).session_ids == session_ids


@pytest.mark.process
def test_supervisor_tells_of_its_last_death_also_if_it_had_not_joined_yet(
    controller: FakeController, start: Start
) -> None:
    controller.is_to_wait = lambda hello: hello.role == "supervisor"
    supervisor = start(*as_arguments(EngineOptions(restart=False)))
    hello = controller.line("engine", "bulk").hello
    engine = psutil.Process(hello.peer.pid)
    engine.kill()
    engine.wait(TIMEOUT_S)
    controller.greet_who_waits()
    assert KILLED in controller.heard(EngineDied).cause
    assert controller.pump(supervisor.poll) == abs(KILLED_STATUS)


@pytest.mark.process
@pytest.mark.slow
def test_engine_that_is_ended_is_replaced_by_one_that_is_like_it(
    controller: FakeController, start: Start, gate: Gate, tmp_path: Path
) -> None:
    options = EngineOptions(labels=("a", "b"), resources={"gpu": 1.0, "mem": 1.5})
    start(*as_arguments(options), "--log-dir", str(tmp_path))
    old = controller.engine_session()
    controller.tell("bulk", *gate.task("t-1"))
    gate.wait_until_it_runs(controller)
    controller.tell_supervisor(EndEngine(old, "task t was cancelled", restart=True))
    assert controller.heard(EngineDied) == EngineDied(
        old, "task t was cancelled", started_count=1, started=[TaskId("t-1")]
    )
    new = replacement(controller, old)
    for session_id in (old, new):
        for link in ("bulk", "control"):
            hello = controller.line("engine", link, session_id).hello
            assert hello.labels == ["a", "b"]
            assert hello.resources == {"gpu": 1.0, "mem": 1.5}
    controller.tell("bulk", *call("u-1", "os:getcwd"), session_id=new)
    assert controller.value("u-1") == os.getcwd()
    pid = controller.line("engine", "bulk", new).hello.peer.pid
    assert (tmp_path / f"ipenginez-{pid}.log").exists()


@pytest.mark.process
@pytest.mark.slow
def test_replacement_ends_with_its_supervisor(
    controller: FakeController, start: Start, gate: Gate
) -> None:
    supervisor = start()
    old = controller.engine_session()
    controller.tell_supervisor(EndEngine(old, "enough", restart=True))
    new = replacement(controller, old)
    controller.tell("bulk", *gate.task("t-1"), session_id=new)
    gate.wait_until_it_runs(controller)
    engine = psutil.Process(controller.line("engine", "bulk", new).hello.peer.pid)
    supervisor.kill()
    assert survivors([engine], TIMEOUT_S) == []


@pytest.mark.process
@pytest.mark.slow
def test_engines_end_if_their_controller_does_not_come_back(
    controller: FakeController, start: Start
) -> None:
    supervisor = start("--controller-wait-s", "1", *as_arguments(EngineOptions(restart=False)))
    controller.heard(Supervises)
    began_s = time.monotonic()
    controller.pump(lambda: time.monotonic() > began_s + 1.5 or None)
    assert supervisor.poll() is None
    controller.close()
    assert supervisor.wait(TIMEOUT_S) == 0


@pytest.mark.process
def test_engine_that_ends_within_its_grace_is_not_killed(
    controller: FakeController, start: Start, gate: Gate
) -> None:
    supervisor = start()
    controller.tell("bulk", *gate.task("t-1"))
    gate.wait_until_it_runs(controller)
    session_id = controller.engine_session()
    controller.tell_supervisor(EndEngine(session_id, "it is drained", grace_s=TIMEOUT_S))
    assert controller.heard(EngineDied) == EngineDied(
        session_id, "it is drained", started_count=1, started=[TaskId("t-1")]
    )
    assert controller.pump(supervisor.poll) == 0


@pytest.mark.process
def test_a_signal_that_this_system_does_not_have_changes_nothing(
    controller: FakeController, start: Start
) -> None:
    start()
    session_id = controller.engine_session()
    controller.tell_supervisor(SendSignal("1", session_id, "999"))
    assert controller.heard(SignalSent) == SignalSent("1", session_id)
    controller.tell("bulk", *call("t-1", "builtins:abs", -1))
    assert controller.value("t-1") == 1


@pytest.mark.process
def test_engine_that_does_not_end_is_killed_after_its_grace(
    controller: FakeController, start: Start
) -> None:
    supervisor = start()
    session_id = controller.engine_session()
    engine = psutil.Process(controller.engine_pid())
    engine.suspend()
    controller.pump(lambda: engine.status() == psutil.STATUS_STOPPED or None)
    controller.tell_supervisor(EndEngine(session_id, "it froze", grace_s=0.05))
    cause = "it froze; killed, because it did not end when asked to"
    assert controller.heard(EngineDied) == EngineDied(session_id, cause, started_count=0)
    assert controller.pump(supervisor.poll) == 0


@pytest.mark.process
def test_supervisor_outlives_an_engine_whose_startup_fails_and_whose_log_is_gone(
    controller: FakeController, tmp_path: Path
) -> None:
    file, logs = tmp_path / "engine.json", tmp_path / "logs"
    logs.mkdir()
    code = f"import shutil; shutil.rmtree({str(logs)!r}); 1 / 0"
    options = ["--options", to_json(EngineOptions(startup_code=code))]
    with start_engines(file, *options, "--log-dir", str(logs)) as engines:
        _, said = engines.communicate(timeout=TIMEOUT_S)
    assert engines.returncode == EXIT_STARTUP
    assert b"its startup failed" in said


@pytest.mark.process
@pytest.mark.slow
def test_engine_that_died_just_before_it_was_to_be_replaced_is_replaced_once(
    controller: FakeController, start: Start
) -> None:
    start("-n", "2")
    first, second = controller.heard(Supervises).session_ids
    psutil.Process(controller.line("engine", "bulk", first).hello.peer.pid).kill()
    assert controller.heard(EngineDied).session_id == first
    controller.tell_supervisor(EndEngine(first, "too late", restart=True))
    third = replacement(controller, first, second)
    controller.tell_supervisor(EndEngine(first, "too late", restart=True))
    controller.tell_supervisor(EndEngine(second, "on time"))
    assert controller.heard(EngineDied).session_id == second
    controller.ask_supervisor_again()
    assert controller.heard(Supervises).session_ids == [third]


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.parametrize("deaths", [5, *extended(7)])
def test_engines_that_keep_dying_are_replaced_after_longer_and_longer_pauses(
    controller: FakeController, start: Start, deaths: int
) -> None:
    start()
    session_ids = controller.heard(Supervises).session_ids
    pauses_s = []
    for _ in range(deaths):
        line = controller.line("engine", "bulk", session_ids[-1])
        begun_s = time.monotonic()
        psutil.Process(line.hello.peer.pid).kill()
        session_ids.append(replacement(controller, *session_ids))
        pauses_s.append(time.monotonic() - begun_s)
    assert min(pauses_s) < 1.0
    assert pauses_s[-1] > PAUSE_MIN_S * 2 ** (deaths - 1)


@pytest.mark.process
def test_replacement_needs_no_connection_file(
    controller: FakeController, start: Start, tmp_path: Path
) -> None:
    start()
    first = controller.engine_session()
    (tmp_path / "engine.json").unlink()  # as of a temporary one, after some days
    psutil.Process(controller.engine_pid()).kill()
    controller.line("engine", "bulk", replacement(controller, first))


@pytest.mark.process
def test_engines_are_not_replaced_if_that_is_switched_off(
    controller: FakeController, start: Start
) -> None:
    supervisor = start(*as_arguments(EngineOptions(restart=False)))
    psutil.Process(controller.engine_pid()).kill()
    assert KILLED in controller.heard(EngineDied).cause
    assert controller.pump(supervisor.poll) == abs(KILLED_STATUS)


@pytest.mark.process
@pytest.mark.slow
def test_an_engine_whose_process_a_task_ends_is_replaced(
    controller: FakeController, start: Start
) -> None:
    start()
    old = controller.engine_session()
    controller.tell("bulk", *call("t-1", "os:_exit", 0))
    assert controller.heard(EngineDied).session_id == old
    replacement(controller, old)


@pytest.mark.process
def test_engines_that_die_before_any_has_come_up_are_not_replaced(
    controller: FakeController, tmp_path: Path
) -> None:
    crash = ["--options", to_json(EngineOptions(startup_code="import os; os.abort()"))]
    with start_engines(tmp_path / "engine.json", "-n", "2", *crash) as supervisor:
        assert "SIGABRT" in controller.heard(EngineDied).cause
        assert controller.pump(supervisor.poll) == signal.SIGABRT
        supervisor.communicate()


@pytest.mark.process
def test_engine_that_ended_on_purpose_is_not_replaced(
    controller: FakeController, start: Start
) -> None:
    supervisor = start()
    controller.heard(Supervises)  # otherwise it may end before it is connected
    controller.tell("control", StopEngine("enough"))
    assert controller.heard(EngineDied).cause == "exit code 0"
    assert controller.pump(supervisor.poll) == 0


@pytest.mark.process
@pytest.mark.slow
def test_engine_that_uses_too_much_memory_is_killed_and_replaced(
    controller: FakeController, start: Start
) -> None:
    start(*as_arguments(EngineOptions(memory_limit=200_000_000)))
    old = controller.engine_session()
    greedy = "import time; x = b'x' * 300_000_000; time.sleep(600)"
    controller.tell("bulk", *call("t-1", "builtins:exec", greedy))
    died = controller.heard(EngineDied)
    assert died.session_id == old
    assert died.cause.startswith("used ")
    assert died.cause.endswith("more than its limit of 200 MB (memory_limit, --memory-limit)")
    new = replacement(controller, old)
    controller.tell("bulk", *call("u-1", "builtins:abs", -1), session_id=new)
    assert controller.value("u-1") == 1


@pytest.mark.parametrize(
    ("code", "cause"),
    [
        (0, "cancelled"),
        (-signal.SIGTERM, "cancelled"),
        (-SIGKILL, "cancelled; killed, because it did not end when asked to"),
        (7, "cancelled; exit code 7"),
        (-signal.SIGSEGV, "cancelled; killed by signal 11 (SIGSEGV)"),
    ],
)
def test_cause_is_the_reason_and_what_it_died_of_if_that_adds_something(
    code: int, cause: str
) -> None:
    started = CrashLog()
    with subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"]) as process:
        child = Child(SessionId("s"), keep_by_pid(process), Slot(), started)
        child.end("cancelled", now_s=0.0, grace_s=1.0)
        child.kill_if_due(2.0)
        child.wait()
    started.close()
    assert child.cause(code) == cause


@pytest.mark.posix(reason="it uses the module resource")
def test_without_free_file_descriptors_the_use_of_an_engine_is_unknown() -> None:
    started = CrashLog()
    child = Child(SessionId("s"), os.getpid(), Slot(), started)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        assert (
            memory_of(child.pid, ProcessTree().family(child.pid)),
            UsageMeter().measure([child.pid]),
        ) == (0, {})
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        started.close()
