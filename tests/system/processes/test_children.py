"""Starting, signalling, following and ending processes, in the same way on every system."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
import venv
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import parallelz
from parallelz.system.processes import children, descendants, pids
from parallelz.system.processes.process_groups import session_of, signal_group
from parallelz.system.processes.process_signals import SIGKILL, send_signal, wake_for_signals

pytestmark = pytest.mark.process

Start = Callable[..., subprocess.Popen[bytes]]

HEAD = """
import os, select, signal, subprocess, sys, time
from parallelz.system.processes import children
from parallelz.system.processes import parenthood
from parallelz.system.processes import process_groups
from parallelz.system.processes import process_signals
"""
LISTEN = "process_signals.receive_signals(); print(); time.sleep(100)"
START_PROGRAM = """
process_groups.lead_group()
print(children.start([sys.executable, "-c", "import time; time.sleep(100)"]).pid)
time.sleep(100)
"""


@pytest.fixture
def start() -> Iterator[Start]:
    started: list[subprocess.Popen[bytes]] = []

    def start(
        code: str, python: str = sys.executable, **options: Any
    ) -> subprocess.Popen[bytes]:
        command = [python, "-u", "-c", HEAD + code]
        started.append(children.start(command, stdout=subprocess.PIPE, **options))
        return started[-1]

    yield start
    for process in started:
        with process:
            process.kill()


def line_of(process: subprocess.Popen[bytes]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().decode().strip()


def test_child_writes_bytes_to_an_inherited_file(start: Start) -> None:
    with tempfile.TemporaryFile() as file:
        number = children.number_for_child(file.fileno())
        code = rf"os.write(children.inherited_file({number}), b'\n\x1a')"
        assert children.exit_code_of(start(code, files=[file.fileno()])) == 0
        file.seek(0)
        assert file.read() == b"\n\x1a"
        assert not os.get_inheritable(file.fileno())


def test_pipe_is_ready_with_data_or_when_it_is_broken() -> None:
    reader, writer = os.pipe()
    assert not children.wait_for_pipe(reader, 0.02)
    os.write(writer, b"x")
    os.close(writer)
    for expected in (b"x", b""):
        assert children.wait_for_pipe(reader, 30)
        assert os.read(reader, 1) == expected
    os.close(reader)


@pytest.mark.parametrize(
    ("code", "number", "expected"),
    [
        (f"signal.signal(signal.SIGTERM, lambda *_: sys.exit(1)); {LISTEN}", signal.SIGTERM, 1),
        (LISTEN, signal.SIGTERM, -signal.SIGTERM),
        ("print(); time.sleep(100)", signal.SIGTERM, -signal.SIGTERM),
        (LISTEN, SIGKILL, -SIGKILL),
    ],
    ids=["handled", "default", "not listening", "killed"],
)
def test_signal_runs_a_handler_or_ends_the_process(
    start: Start, code: str, number: int, expected: int
) -> None:
    line_of(process := start(code))
    send_signal(process.pid, 0)
    send_signal(process.pid, number)
    assert children.exit_code_of(process) == expected
    with pytest.raises(ProcessLookupError):
        send_signal(process.pid, 0)


def test_kill_by_another_tool_is_no_ordinary_exit(start: Start) -> None:
    process = start(LISTEN)
    killer = threading.Thread(target=lambda: (line_of(process), process.kill()))
    killer.start()
    assert children.exit_code_of(process) == -SIGKILL
    killer.join()


def test_exit_of_a_child_wakes_its_parent(start: Start) -> None:
    woken: list[bool] = []
    wake_for_signals(lambda: woken.append(True))
    try:
        pid = children.keep_by_pid(
            process := start("sys.exit(int(input()))", stdin=subprocess.PIPE)
        )
        assert children.reap(pid) is None
        children.give_input(process, b"7\n")
        while not woken or (end := children.reap(pid)) is None:
            time.sleep(0.01)
    finally:
        wake_for_signals(None)
    assert end.code == 7


def test_programs_are_found_and_end_with_their_group(start: Start) -> None:
    leader = start(START_PROGRAM, apart="session")
    started = pids.process_started(pid := int(line_of(leader)))
    assert pid in [each.pid for each in descendants.ProcessTree().family(leader.pid)]
    members = session_of(leader.pid, pids.process_started(leader.pid))
    assert members[pid] == started
    assert os.getpid() not in members
    pids.kill_all({pid: "another start"})
    assert pids.is_alive(pid, started)
    since_s = time.monotonic()
    leader.kill()
    signal_group(leader.pid, SIGKILL)
    pids.wait_for_end(pid, started)
    assert time.monotonic() < since_s + 50
    assert descendants.find(pid) is None


def test_earlier_process_with_the_same_pid_has_no_descendants(start: Start) -> None:
    child, tree = start("time.sleep(100)"), descendants.ProcessTree()
    own = tree.processes[os.getpid()]
    assert child.pid in [each.pid for each in tree.below([own])]
    earlier = own._replace(started_s=own.started_s - 1)
    assert tree.below([earlier]) == [earlier]


def test_child_notices_that_its_parent_was_killed(start: Start) -> None:
    child = """
lifeline, parent = parenthood.inherited_lifeline(int(sys.argv[1])), os.getppid()
print(select.select([lifeline], [], [], 0)[0], parenthood.is_parent(parent))
select.select([lifeline], [], [])
while parenthood.is_parent(parent):
    time.sleep(0.01)
print("orphan")
"""
    parent = start(f"""
fd, _ = os.pipe()
command = [sys.executable, "-uc", {HEAD + child!r}, str(parenthood.lifeline_for_child(fd))]
children.start(command, files=[fd], stdout=1).wait()
""")
    assert line_of(parent) == "[] True"
    parent.kill()
    assert line_of(parent) == "orphan"


def test_child_stays_in_a_venv_and_has_the_pid_that_its_parent_knows(
    start: Start, tmp_path: Path
) -> None:
    builder = venv.EnvBuilder(symlinks=os.name != "nt")
    builder.create(tmp_path)
    code = """
command = [sys.executable, "-c", "import os, sys; print(os.getpid(), ascii(sys.prefix))"]
child = children.start(command, stdout=subprocess.PIPE)
print(child.communicate()[0].decode().strip())
print(child.pid, ascii(sys.prefix))
"""
    variables = {
        "PYTHONPATH": os.pathsep.join([str(Path(parallelz.__file__).parents[1]), *sys.path])
    }
    parent = start(code, builder.ensure_directories(tmp_path).env_exe, variables=variables)
    assert tmp_path.name in (seen := line_of(parent))
    assert line_of(parent) == seen


@pytest.mark.skipif(os.name != "nt", reason="needs Windows: pythonw.exe")
def test_child_of_pythonw_has_a_console_and_can_redirect_its_programs(
    start: Start, tmp_path: Path
) -> None:
    child = f"""
import ctypes
os.dup2(os.open({str(tmp_path / "output")!r}, os.O_WRONLY | os.O_CREAT), 1)
subprocess.run(f"echo {{bool(ctypes.windll.kernel32.GetConsoleCP())}}", shell=True)
"""
    code = f"children.start([sys.executable, '-c', {HEAD + child!r}], stdout=1).wait()"
    assert start(code, str(Path(sys.executable).with_name("pythonw.exe"))).wait() == 0
    assert (tmp_path / "output").read_bytes().strip() == b"True"


@pytest.mark.skipif(sys.platform == "darwin", reason="needs Linux or Windows: macOS searches")
def test_leader_knows_without_a_search_that_it_has_no_programs(start: Start) -> None:
    leader = start("""
from parallelz.system.processes import descendants
process_groups.lead_group()
print(descendants.may_have_child(), descendants.may_have_had_child())
with children.start([sys.executable, "-c", "open(0).read()"], stdin=subprocess.PIPE):
    print(descendants.may_have_child())
""")
    assert [line_of(leader), line_of(leader)] == ["False False", "True"]
