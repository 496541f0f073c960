"""Debugging tasks on their engines: where they failed, and at breakpoints."""

from __future__ import annotations

import doctest
import io
import json
import os
import re
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil
import pytest

from parallelz import AsyncResult, Client, Cluster, NothingToDebug, RemoteError, TaskAborted
from parallelz.client.results import debugger

pytestmark = pytest.mark.process

TIMEOUT_S = 30
PAGE = Path(__file__).parents[3] / "docs" / "troubleshooting.md"
GUIDE = PAGE.read_text("utf-8").partition("\n## Debugging\n")[2]
OPTIONS = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE

Type = Callable[..., None]


@pytest.fixture
def type_lines(monkeypatch: pytest.MonkeyPatch) -> Type:
    """Return a function that types lines at the next prompts, and then Ctrl-D."""

    def type_lines(*lines: str) -> None:
        monkeypatch.setattr(sys, "stdin", io.StringIO("".join(f"{line}\n" for line in lines)))

    return type_lines


def shown(capsys: pytest.CaptureFixture[str]) -> list[str]:
    """Return what the debugger has answered, prompt by prompt."""
    return capsys.readouterr().out.split("ipdb> ")


def wait_for_stop(rc: Client, ar: AsyncResult) -> None:
    """Wait until a task has stopped at a breakpoint."""
    stopped = rc.connection.debuggers.stopped
    assert rc.connection.wait(lambda: ar.msg_ids[0] in stopped, TIMEOUT_S)


def test_the_guide_shows_what_happens(
    rc: Client, tmp_path: Path, type_lines: Type, capsys: pytest.CaptureFixture[str]
) -> None:
    program, transcript = re.findall(r"^```(?:python|text)\n(.*?)^```", GUIDE, re.M | re.S)[:2]
    for month, column in (("jan", "price"), ("feb", "preis"), ("mar", "price")):
        (tmp_path / f"{month}.csv").write_text(f"{column}\n3\n4\n")
    (tmp_path / "prices.py").write_text(program)
    home = rc[0].apply_sync(os.getcwd)
    rc[:].apply_sync(os.chdir, tmp_path)
    try:
        names = {"lv": rc.load_balanced_view(), "__name__": "__main__"}
        exec(compile(program, str(tmp_path / "prices.py"), "exec"), names)
        commands = re.findall(r"^ipdb> (.*)\n", transcript, re.M)
        type_lines(*commands)
        names["ar"].debug()
    finally:
        rc[:].apply_sync(os.chdir, home)
    answers = iter(commands)
    happened = re.sub("ipdb> ", lambda _: f"ipdb> {next(answers)}\n", capsys.readouterr().out)
    wanted = transcript.removeprefix(">>> ar.debug()\n")
    assert doctest.OutputChecker().check_output(wanted, happened, OPTIONS), happened


def test_one_of_many_files_is_debugged_where_it_failed(
    rc: Client, tmp_path: Path, type_lines: Type, capsys: pytest.CaptureFixture[str]
) -> None:
    import pandas as pd

    def total(table: pd.DataFrame) -> float:
        return float(table["price"].sum())

    def read(path: str) -> float:
        table = pd.read_csv(path)
        return total(table)

    paths = [tmp_path / f"{number}.csv" for number in range(20)]
    for number, path in enumerate(paths):
        path.write_text(f"{'price' if number != 13 else 'preis'}\n{number}\n")
    ar = rc.load_balanced_view().map_async(read, list(map(str, paths)), chunksize=3)
    ar.wait(TIMEOUT_S)
    for debug in (ar.debug, lambda: ar.debug(13), rc.debug, lambda: rc.debug(ar.msg_ids[4])):
        type_lines("up 2", "p table.columns[0]", "up", "p path", "interact", "len(path) + 1")
        debug()
        failure, calls, column, _, path, interactive, _ = shown(capsys)
        assert "KeyError: 'price'" in failure
        assert 'return float(table["price"].sum())' in calls
        assert column == "'preis'\n"
        assert path == f"{str(paths[13])!r}\n"
        assert str(len(str(paths[13])) + 1) in interactive
    with pytest.raises(NothingToDebug, match="no task has failed"):
        ar.debug(0)


def test_a_task_stops_at_its_breakpoint(
    rc: Client, type_lines: Type, capsys: pytest.CaptureFixture[str]
) -> None:
    def count(limit: int) -> int:
        total = 0
        for number in range(limit):
            total += number
            if number == 3:
                breakpoint()
            print("at", number)
        return total

    ar = rc[0].apply_async(count, 5)
    wait_for_stop(rc, ar)
    type_lines("p total", "n", "n", "!total = 100", "c")  # Python 3.13 stops a line earlier
    rc.debug()
    stop, total, *steps = shown(capsys)
    assert 'print("at", number)' in stop
    assert total == "6\n"
    assert any(step.startswith("at 3\n") for step in steps)  # printed by the task
    assert ar.get(TIMEOUT_S) == 104
    assert ar.stdout == "at 0\nat 1\nat 2\nat 3\nat 4\n"


@pytest.mark.parametrize("module", ["pdb", "IPython.core.debugger"])
def test_functions_that_set_a_breakpoint_do_the_same(
    rc: Client, module: str, type_lines: Type
) -> None:
    def stop(name: str) -> int:
        import importlib

        value = 1
        importlib.import_module(name).set_trace()
        return value

    ar = rc[0].apply_async(stop, module)
    type_lines("!value = 2", "c")
    ar.debug()  # waits until the task stops
    assert ar.get(TIMEOUT_S) == 2


# -- leaving, and nobody there ------------------------------------------------------------


def stop() -> str:
    breakpoint()
    return "went on"


def test_leaving_the_debugger_ends_the_task(rc: Client, type_lines: Type) -> None:
    for lines in (["q"], []):  # the latter is Ctrl-D
        ar = rc[0].apply_async(stop)
        type_lines(*lines)
        ar.debug()
        with pytest.raises(RemoteError, match="BdbQuit"):
            ar.get(TIMEOUT_S)


def test_ctrl_c_at_the_prompt_ends_the_task(
    rc: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def press_ctrl_c(prompt: str) -> str:
        raise KeyboardInterrupt

    ar = rc[0].apply_async(stop)
    monkeypatch.setattr("builtins.input", press_ctrl_c)
    ar.debug()
    with pytest.raises(RemoteError, match="BdbQuit"):
        ar.get(TIMEOUT_S)


def test_tasks_that_have_stopped_can_be_cancelled_and_interrupted(rc: Client) -> None:
    pid = rc[0].apply_sync(os.getpid)
    ar = rc[0].apply_async(stop)
    wait_for_stop(rc, ar)
    assert rc.why(ar).endswith("and has stopped at a breakpoint")
    ar.cancel(grace=TIMEOUT_S)
    with pytest.raises(TaskAborted):
        ar.get(TIMEOUT_S)
    ar = rc[0].apply_async(stop)
    wait_for_stop(rc, ar)
    rc.interrupt(0)
    with pytest.raises(RemoteError, match="KeyboardInterrupt"):
        ar.get(TIMEOUT_S)
    assert rc[0].apply_async(os.getpid).get(TIMEOUT_S) == pid
    assert rc.connection.wait(lambda: not rc.connection.debuggers.stopped, TIMEOUT_S)


def test_a_client_that_is_killed_at_the_prompt_frees_the_engine(
    rc: Client, cluster_profile_dir: Path
) -> None:
    program = f"""
import parallelz
rc = parallelz.Client(profile_dir={str(cluster_profile_dir)!r})
def fail():
    1 / 0
ar = rc[0].apply_async(fail)
ar.debug()
"""
    client = subprocess.Popen(
        [sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    assert client.stdout is not None
    shown = b""
    while b"ipdb> " not in shown:
        shown += os.read(client.stdout.fileno(), 1000)
    psutil.Process(client.pid).kill()
    client.communicate()
    assert rc[0].apply_async(abs, -1).get(TIMEOUT_S) == 1


def test_tasks_go_on_if_nobody_comes(tmp_path: Path, type_lines: Type) -> None:
    with Cluster(1, profile_dir=tmp_path, store="none", breakpoint_wait=0.2) as rc:
        both = rc.load_balanced_view().map_async(lambda _: stop(), range(2))
        assert both.get(TIMEOUT_S) == ["went on"] * 2
        first, second = both.stderr
        assert "test_debugging.py" in first
        assert "nobody opened its debugger" in first
        assert second == ""  # it did not wait
        for _ in "12":  # until the engine knows how many tasks there were
            rc.clear(block=True)
        later = rc[0].apply_async(stop)
        assert later.get(TIMEOUT_S) == "went on"
        assert "nobody opened its debugger" in later.stderr


# -- what is kept -------------------------------------------------------------------------


def test_failures_that_would_cost_much_are_not_kept(rc: Client, tmp_path: Path) -> None:
    def fail_with(kind: str, path: str) -> None:
        import numpy

        value = numpy.ones(100_000_000, "i1") if kind == "data" else sqlite3.connect(path)
        raise ValueError(type(value))

    for kind, reason in (("data", "need 100 MB"), ("file", r"open \(Connection\)")):
        ar = rc[0].apply_async(fail_with, kind, str(tmp_path / "db"))
        with pytest.raises(NothingToDebug, match=reason):
            ar.debug()


def test_tasks_stop_where_they_fail_if_the_user_wants(
    rc: Client, type_lines: Type, capsys: pytest.CaptureFixture[str]
) -> None:
    def invert(number: int) -> float:
        return 1 / number

    rc[0].execute("%pdb on").get(TIMEOUT_S)
    try:
        ar = rc[0].apply_async(invert, 0)
        type_lines("p number", "q")
        ar.debug()
        assert shown(capsys)[1] == "0\n"
        with pytest.raises(ZeroDivisionError):
            ar.get(TIMEOUT_S)
    finally:
        rc[0].execute("%pdb off").get(TIMEOUT_S)


@pytest.mark.posix(reason="it blocks in a named pipe")
def test_a_busy_engine_opens_the_debugger_after_its_task(
    rc: Client,
    cluster_profile_dir: Path,
    tmp_path: Path,
    type_lines: Type,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(depth: int) -> int:
        return fail(depth + 1)

    failed = rc[0].apply_async(fail, 0)
    failed.wait(TIMEOUT_S)
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    busy = rc[0].apply_async(lambda path: open(path).read(), str(pipe))  # noqa: SIM115
    writing = pipe.open("w")  # which waits until the task reads

    class Errors(io.StringIO):
        def write(self, text: str) -> int:
            if "when engine 0 is free" in text:
                writing.close()  # the task ends
            return super().write(text)

    monkeypatch.setattr(sys, "stderr", Errors())
    type_lines("p depth > 500", "q")
    with Client(profile_dir=cluster_profile_dir) as other:  # of a colleague
        other.debug(failed.msg_ids[0])
    assert busy.get(TIMEOUT_S) == ""
    assert shown(capsys)[1] == "True\n"


# -- VS Code ------------------------------------------------------------------------------


class Editor:
    """Speaks the Debug Adapter Protocol as VS Code does."""

    def __init__(self, address: tuple[str, int]) -> None:
        self._socket = socket.create_connection(address, TIMEOUT_S)
        self._file = self._socket.makefile("rb")
        self._number = 0

    def ask(self, command: str, **arguments: Any) -> None:
        self._number += 1
        request = {"seq": self._number, "type": "request", "command": command}
        body = json.dumps({**request, "arguments": arguments}).encode()
        self._socket.sendall(b"Content-Length: %d\r\n\r\n%s" % (len(body), body))

    def wait_for(self, kind: str, name: str) -> Any:
        """Return the content of the next event, or of the answer to a command."""
        while True:
            length = 0
            while line := self._file.readline().strip():
                length = int(line.partition(b":")[2])
            message = json.loads(self._file.read(length))
            if message["type"] == kind and message[kind.replace("response", "command")] == name:
                return message.get("body")

    def close(self) -> None:
        self._file.close()
        self._socket.close()


def test_vs_code_attaches_as_the_guide_says(tmp_path: Path) -> None:
    debugpy = pytest.importorskip("debugpy")
    (launch,) = re.findall(r"^```json\n(.*?)^```", GUIDE, re.M | re.S)
    (configuration,) = json.loads(launch)["configurations"]
    host = configuration["connect"]["host"]
    with Cluster(1, profile_dir=tmp_path, store="none") as rc:
        editor = Editor(rc[0].apply_sync(debugpy.listen, (host, 0)))
        editor.ask("initialize", adapterID=configuration["type"], pathFormat="path")
        editor.ask(configuration["request"], **configuration)
        editor.wait_for("event", "initialized")
        editor.ask("configurationDone")
        editor.wait_for("response", "attach")
        ar = rc[0].apply_async(stop)
        thread = editor.wait_for("event", "stopped")["threadId"]
        editor.ask("stackTrace", threadId=thread)
        frame = editor.wait_for("response", "stackTrace")["stackFrames"][0]
        assert frame["name"] == "stop"
        assert frame["source"]["path"] == __file__
        editor.ask("continue", threadId=thread)
        assert ar.get(TIMEOUT_S) == "went on"
        editor.close()


def test_tab_completes_commands_and_variables(
    rc: Client, type_lines: Type, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer, found = debugger._answer, {}

    def press_tab_first(connection: Any, debugged: Any, prompt: str) -> None:
        for line, begin in (("whe", 0), ("divis", 0), ("p divis", 2)):
            found[line] = debugger._completions(connection, debugged, line, begin)
        answer(connection, debugged, prompt)

    monkeypatch.setattr(debugger, "_answer", press_tab_first)
    monkeypatch.setattr(debugger, "COMPLETION_TIMEOUT_S", TIMEOUT_S)
    type_lines("q")
    rc[0].apply_async(lambda divisor: 1 / divisor, 0).debug()
    assert found == {"whe": ["where"], "divis": ["divisor"], "p divis": ["divisor"]}
