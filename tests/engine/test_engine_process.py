"""Real engines, and a controller that says what the test wants."""

from __future__ import annotations

import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
import psutil
import pytest
from helpers_engine import BOUND, TIMEOUT_S, FakeController, Gate, call, start_engines
from helpers_processes import survivors
from helpers_systems import KILLED, WINDOWS

from parallelz.engine.shared_state import EXIT_BROKEN
from parallelz.ids import SessionId, TaskId
from parallelz.protocol.messages import (
    BatchFinished,
    ClearNamespace,
    DropTasks,
    EngineDied,
    Goodbye,
    Input,
    InterruptTask,
    Message,
    NamespaceCleared,
    RunBatch,
    RunTask,
    StopEngine,
    TaskFinished,
    TasksDropped,
)
from parallelz.protocol.outputs import Outputs
from parallelz.serialize import payload
from parallelz.serialize.inputs import TaskInput
from parallelz.system.processes.process_signals import send_signal

pytestmark = [pytest.mark.process, pytest.mark.usefixtures("supervisor")]

EXECUTE = "parallelz.engine.tasks.builtin_tasks:execute"


@pytest.fixture
def controller(tmp_path: Path) -> Iterator[FakeController]:
    controller = FakeController(tmp_path)
    controller.write_file(tmp_path / "engine.json")
    yield controller
    controller.close()


@pytest.fixture
def supervisor(controller: FakeController, tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    with start_engines(tmp_path / "engine.json") as process:
        controller.line("engine", "bulk")
        controller.line("engine", "control")
        controller.line("supervisor", "control")
        yield process
        process.terminate()  # if it were killed, an engine would keep the results that it has
        process.communicate()


@pytest.fixture
def gate(tmp_path: Path) -> Iterator[Gate]:
    gate = Gate(tmp_path / "gate")
    yield gate
    gate.let_go()


def test_task_runs(controller: FakeController) -> None:
    controller.tell("bulk", *call("a-1", "operator:add", 1, 2))
    assert controller.value("a-1") == 3


def test_result_does_not_wait_behind_a_long_task(
    controller: FakeController, gate: Gate
) -> None:
    controller.tell("bulk", *call("short-1", "builtins:abs", -1), *gate.task("long-1"))
    gate.wait_until_it_runs(controller)
    assert controller.value("short-1") == 1
    gate.let_go()
    assert controller.value("long-1") == " "


def test_nor_does_the_result_of_a_task_in_the_same_batch(
    controller: FakeController, gate: Gate, tmp_path: Path
) -> None:
    (tmp_path / "short").write_text("done")
    define, short = call("map-1", "pathlib:Path.read_text", tmp_path / "short")
    _, long = gate.task("map-2")
    assert isinstance(short, RunTask)
    assert isinstance(long, RunTask)
    batch = RunBatch(SessionId("map"), 1, 1, short.digest, [short.data, long.data])
    controller.tell("bulk", define, batch)
    gate.wait_until_it_runs(controller)
    assert controller.value("map-1") == "done"
    gate.let_go()
    assert controller.value("map-2") == " "


def hold_a_result(controller: FakeController, mark: Path, *before: Message) -> None:
    """Start a long batch that may keep its results, and wait until its second task runs."""
    sleep = "__import__('time').sleep"
    define, short = call("map-1", "builtins:eval", f"{sleep}(0.1)")
    _, long = call("map-2", "builtins:eval", f"open({str(mark)!r}, 'w').close(), {sleep}(600)")
    assert isinstance(short, RunTask)
    assert isinstance(long, RunTask)
    items = [short.data, *[long.data] * 5000]
    batch = RunBatch(SessionId("map"), 1, 1, short.digest, items, period_s=3600)
    controller.tell("bulk", *before, define, batch)
    give_up_s = time.monotonic() + TIMEOUT_S
    while not mark.exists():
        assert time.monotonic() < give_up_s
        time.sleep(0.01)


def test_held_results_leave_before_the_answer_to_their_recall(
    controller: FakeController, tmp_path: Path
) -> None:
    hold_a_result(controller, tmp_path / "mark")
    controller.tell("control", DropTasks([TaskId("map-1")], [1]))
    assert controller.heard(TasksDropped).kept == ["map-1"]
    assert any(isinstance(said, BatchFinished | TaskFinished) for _, said, _ in controller.said)


def test_a_single_call_does_not_wait_for_the_period_of_a_map(
    controller: FakeController, tmp_path: Path
) -> None:
    hold_a_result(controller, tmp_path / "mark", *call("single-1", "builtins:abs", -1))
    assert controller.value("single-1") == 1


def test_what_waits_is_given_back_and_what_runs_is_kept(
    controller: FakeController, gate: Gate
) -> None:
    controller.tell(
        "bulk",
        *gate.task("runs-1"),
        *call("dropped-1", "builtins:abs", -1),
        *call("stays-1", "builtins:abs", -2),
    )
    gate.wait_until_it_runs(controller)
    asked = [TaskId("runs-1"), TaskId("dropped-1"), TaskId("late-1")]
    controller.tell("control", DropTasks(asked, [1, 1, 1]))
    dropped = controller.heard(TasksDropped)
    assert (dropped.task_ids, dropped.kept) == (["dropped-1", "late-1"], ["runs-1"])
    gate.let_go()
    assert controller.value("stays-1") == 2
    controller.tell("bulk", *call("late-1", "builtins:abs", -3))
    controller.tell("bulk", *call("last-1", "builtins:abs", -4))
    assert controller.value("last-1") == 4
    told = [message for _, message, _ in controller.said]
    ended = [message.task_id for message in told if isinstance(message, TaskFinished)]
    assert ended == ["runs-1"], "what was given back has run"


def test_interrupt_ends_the_running_task_and_not_the_engine(
    controller: FakeController, gate: Gate
) -> None:
    controller.tell("control", InterruptTask(), DropTasks([], []))
    controller.heard(TasksDropped)  # so the interrupt came when nothing ran
    controller.tell("bulk", *gate.task("a-1"), *call("b-1", "builtins:abs", -1))
    gate.wait_until_it_runs(controller)
    controller.tell("control", InterruptTask())
    finished = controller.result("a-1")
    assert finished.error is not None
    assert finished.error.ename == "KeyboardInterrupt"
    assert controller.value("b-1") == 1


def test_interrupt_of_a_task_spares_any_other_that_runs(
    controller: FakeController, gate: Gate
) -> None:
    controller.tell("bulk", *call("a-1", "builtins:abs", -1), *gate.task("b-1"))
    gate.wait_until_it_runs(controller)
    controller.tell("control", InterruptTask(TaskId("a-1"), 1), DropTasks([], []))
    controller.heard(TasksDropped)  # so the interrupt was obeyed
    gate.let_go()
    assert controller.value("b-1") == " "


def test_interrupt_of_a_task_ends_it_if_it_runs(controller: FakeController, gate: Gate) -> None:
    controller.tell("bulk", *gate.task("a-1"), *call("b-1", "builtins:abs", -1))
    gate.wait_until_it_runs(controller)
    controller.tell("control", InterruptTask(TaskId("a-1"), 1), InterruptTask(TaskId("b-1"), 2))
    finished = controller.result("a-1")
    assert finished.error is not None
    assert finished.error.ename == "KeyboardInterrupt"
    assert controller.value("b-1") == 1


def test_a_task_is_interrupted_even_if_the_first_signal_is_lost(
    controller: FakeController, gate: Gate, tmp_path: Path
) -> None:
    code = f"""
import pathlib, signal
from parallelz.system.processes.own_signals import INTERRUPT_SIGNAL
engines = signal.getsignal(INTERRUPT_SIGNAL)
signal.signal(INTERRUPT_SIGNAL, lambda *_: signal.signal(INTERRUPT_SIGNAL, engines))
pathlib.Path({str(tmp_path / "gate")!r}).read_text()
"""
    controller.tell("bulk", *call("a-1", EXECUTE, code, kind=BOUND))
    gate.wait_until_it_runs(controller)
    controller.tell("control", InterruptTask(TaskId("a-1"), 1))
    finished = controller.result("a-1")
    assert finished.error is not None
    assert finished.error.ename == "KeyboardInterrupt"


def test_interrupt_that_comes_before_its_task_has_started_ends_it_when_it_does(
    controller: FakeController,
) -> None:
    controller.tell("control", InterruptTask(TaskId("a-1"), 1), DropTasks([], []))
    controller.heard(TasksDropped)  # so the interrupt was obeyed
    controller.tell("bulk", *call("a-1", "builtins:abs", -1), *call("b-1", "builtins:abs", -1))
    finished = controller.result("a-1")
    assert finished.error is not None
    assert finished.error.ename == "KeyboardInterrupt"
    assert controller.value("b-1") == 1


def test_inputs_arrive_as_arguments(controller: FakeController) -> None:
    small, large = payload.dump(3), payload.dump(b"x" * 1_000_000)
    define, run = call(
        "a-1", "operator:mul", TaskInput(0, 1, "single"), TaskInput(1, 1, "single")
    )
    run = msgspec.structs.replace(
        run,
        frame_count=len(large.buffers),
        inputs=[Input(each.data, len(each.buffers)) for each in (large, small)],
    )
    controller.tell("bulk", define, run, buffers=large.buffers)
    assert controller.value("a-1") == b"x" * 3_000_000  # in several pieces


def test_clear_passes_the_queue_and_leaves_cells_working(
    controller: FakeController, gate: Gate
) -> None:
    controller.tell("bulk", *call("a-1", EXECUTE, "x = 1\nx", kind=BOUND), *gate.task("b-1"))
    gate.wait_until_it_runs(controller)
    controller.tell(
        "bulk", *call("c-1", "parallelz.engine.tasks.builtin_tasks:pull", "x", kind=BOUND)
    )
    controller.tell("control", ClearNamespace("key"), DropTasks([], []))
    controller.heard(TasksDropped)  # so the engine knows of it, too
    gate.let_go()
    assert controller.heard(NamespaceCleared).request_key == "key"
    finished = controller.result("c-1")
    assert finished.error is not None
    assert finished.error.ename == "NameError"
    controller.tell("bulk", *call("d-1", EXECUTE, "1 + 1", kind=BOUND))
    outputs = controller.result("d-1").outputs
    assert outputs is not None
    assert b"2" in outputs.execute_result


def test_output_that_no_message_can_hold_does_not_kill_the_engine(
    controller: FakeController,
) -> None:
    controller.tell("bulk", *call("a-1", "builtins:print", "\ud800"))
    outputs = controller.result("a-1").outputs
    assert outputs is not None
    assert outputs.stdout == "\\ud800\n"


def test_stop_hands_in_results_and_ends_also_a_running_task(
    controller: FakeController, gate: Gate, supervisor: subprocess.Popen[bytes]
) -> None:
    controller.tell("bulk", *call("a-1", "builtins:abs", -1), *gate.task("b-1"))
    gate.wait_until_it_runs(controller)
    controller.tell("control", StopEngine("enough"))
    assert controller.heard(Goodbye).reason == "enough"
    assert controller.value("a-1") == 1
    assert controller.heard(EngineDied).cause == "exit code 0"
    assert supervisor.wait(TIMEOUT_S) == 0


def test_supervisor_tells_why_an_engine_died(controller: FakeController) -> None:
    psutil.Process(controller.engine_pid()).kill()
    died = controller.heard(EngineDied)
    assert died.session_id == controller.engine_session()
    assert died.cause.startswith(KILLED if WINDOWS else "killed by signal 9 (SIGKILL)")


def test_an_engine_that_hears_no_more_orders_ends(controller: FakeController) -> None:
    # A bug ends the thread that would stop or interrupt its tasks.
    code = (
        "from parallelz.worker.output.capture import output; output.take_live = None; print()"
    )
    controller.tell("bulk", *call("a-1", EXECUTE, code, kind=BOUND))
    controller.value("a-1")
    assert controller.heard(EngineDied).cause == f"exit code {EXIT_BROKEN}"


def test_engine_does_not_outlive_its_supervisor(
    controller: FakeController, gate: Gate, supervisor: subprocess.Popen[bytes]
) -> None:
    controller.tell("bulk", *gate.task("a-1"))
    gate.wait_until_it_runs(controller)
    engine = psutil.Process(controller.engine_pid())
    supervisor.kill()
    assert survivors([engine], TIMEOUT_S) == []


def test_an_engine_without_supervisor_hands_over_its_results_to_the_next_controller(
    controller: FakeController, supervisor: subprocess.Popen[bytes], tmp_path: Path
) -> None:
    engine = psutil.Process(controller.engine_pid())
    controller.tell("bulk", *call("a-1", "builtins:abs", -1))
    supervisor.kill()
    supervisor.wait(TIMEOUT_S)
    controller.restart()  # it has heard nothing of the result
    assert controller.value("a-1") == 1
    assert controller.heard(Goodbye).started_count == 1
    assert survivors([engine], TIMEOUT_S) == []


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_to_the_supervisor_ends_all(
    controller: FakeController,
    gate: Gate,
    supervisor: subprocess.Popen[bytes],
    number: signal.Signals,
) -> None:
    controller.tell("bulk", *gate.task("a-1"))
    gate.wait_until_it_runs(controller)
    engine = psutil.Process(controller.engine_pid())
    send_signal(supervisor.pid, number)
    assert supervisor.wait(TIMEOUT_S) == 0
    assert not engine.is_running()


@pytest.mark.parametrize(
    ("code", "ename", "shown"),
    [
        ("def f():\n    return 1 / 0\nf()", "ZeroDivisionError", "return 1 / 0"),
        ("x = = 1", "SyntaxError", "x = = 1"),
        ("exit()", "SystemExit", ""),
        ("%no_such_magic", "UsageError", "no_such_magic"),
    ],
)
def test_error_of_a_cell_is_the_tasks_error_and_shows_the_cell(
    controller: FakeController, code: str, ename: str, shown: str
) -> None:
    controller.tell("bulk", *call("a-1", EXECUTE, code, kind=BOUND))
    finished = controller.result("a-1")
    assert finished.error is not None
    assert finished.error.ename == ename
    assert shown in finished.error.traceback
    frames = [line for line in finished.error.traceback.splitlines() if "File " in line]
    assert frames[0].startswith('  File "<ipython-input')
    outputs = finished.outputs or Outputs()
    assert outputs == Outputs(peak_memory=outputs.peak_memory)


def test_cell_prints_displays_and_has_a_value(controller: FakeController) -> None:
    code = "from IPython.display import display\nprint('text')\ndisplay('shown')\n'value'"
    controller.tell("bulk", *call("a-1", EXECUTE, code, kind=BOUND))
    outputs = controller.result("a-1").outputs
    assert outputs is not None
    assert outputs.stdout == "text\n"
    assert b"shown" in outputs.displays
    assert b"value" in outputs.execute_result
