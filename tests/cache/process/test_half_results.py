"""The cache stores nothing that an interrupt may have cut short, and keeps all else."""

import os
import signal
import subprocess
import sys
import textwrap
import time

import pytest
from helpers_web_service import defined

import parallelz
from parallelz import PerformanceWarning

pytestmark = pytest.mark.process

TIMEOUT_S = 120

# The gates are read from copies of the environment, which the cache does not see.
TRAINING = """
import os, signal, time
import parallelz

def train(seed):
    try:
        if "quick".upper() not in os.environ.copy():
            os.write(2, b"started\\n")
            time.sleep(100)
    except KeyboardInterrupt:
        return "half"
    return "whole"

signal.signal(signal.SIGINT, signal.default_int_handler)
"""

PROGRAMS = """
import os, signal, subprocess, sys, time
import parallelz

PROGRAM = r'''
import os, sys, time
print("head", flush=True)
os.write(2, b"started\\n")
for _ in range(10 * int(sys.argv[1])):
    time.sleep(0.1)
print("tail")
'''

def convert(name):
    pause = "0" if "quick".upper() in os.environ.copy() else "100"
    if name == "request":
        os.write(2, b"started\\n")
        while pause != "0" and "interrupted".upper() not in os.environ.copy():
            time.sleep(0.01)
        return pause
    command = [sys.executable, "-c", PROGRAM, pause]
    return subprocess.run(command, stdout=subprocess.PIPE, cwd="work").stdout.split()

def end(number, _):
    os.environ["INTERRUPTED"] = "1"
    raise KeyboardInterrupt if number == signal.SIGINT else SystemExit(1)

signal.signal(signal.SIGINT, end)
signal.signal(signal.SIGTERM, end)
items = ["program", "request"]
print(parallelz.map(convert, items, context="threads", n=2, cache="cache", progress=False))
"""


def result_after_signal(folder, source, number, task_count):
    """Signal a script's group once its tasks have started; return what its next run prints."""
    (folder / "work").mkdir()
    (folder / "script.py").write_text(textwrap.dedent(source))
    command, options = [sys.executable, "script.py"], {"cwd": folder, "text": True}
    with subprocess.Popen(
        command, stderr=subprocess.PIPE, start_new_session=True, **options
    ) as first:
        try:
            for _ in range(task_count):
                assert "started" in first.stderr.readline()
            os.killpg(first.pid, number)
            first.communicate(timeout=TIMEOUT_S)
        finally:
            first.kill()
    quick = os.environ | {"QUICK": "1"}
    return subprocess.check_output(command, env=quick, timeout=TIMEOUT_S, **options).strip()


@pytest.mark.posix(reason="it signals a process group")
@pytest.mark.parametrize(
    ("back_end", "context"),
    [("bare", None), ("cluster", None), ("cluster", "threads"), ("cluster", "spawn")],
    indirect=["back_end"],
)
def test_a_task_that_catches_ctrl_c_runs_again(tmp_path, back_end, context):
    call = f"print(parallelz.map(train, [0], n=1, cache='c', progress=False, {context=}))"
    assert result_after_signal(tmp_path, TRAINING + call, signal.SIGINT, 1) == "['whole']"


@pytest.mark.posix(reason="it signals a process group")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_threads_repeat_a_program_that_was_ended_and_keep_a_paid_answer(tmp_path, number):
    found = result_after_signal(tmp_path, PROGRAMS, number, 2)
    assert found == str([[b"head", b"tail"], "100"])


@pytest.mark.alone(reason="the quick task must finish within its max_runtime")
def test_a_task_that_returns_at_its_time_limit_is_not_stored(rc, tmp_path):
    def train(seconds):
        import time

        try:
            time.sleep(seconds)
        except KeyboardInterrupt:
            return "half"
        return "whole"

    view = rc.load_balanced_view(cache=tmp_path, max_runtime=1)
    with pytest.warns(PerformanceWarning, match="returned after it was told to stop"):
        assert view.map_sync(train, [0, 100]) == ["whole", "half"]
    again = view.map_async(train, [0, 100])
    assert (again.get(), again.cached_count) == (["whole", "half"], 1)


@pytest.mark.posix(reason="it runs `sleep`")
@pytest.mark.filterwarnings("ignore:a cached result of convert comes from an external program")
def test_the_exit_of_one_thread_keeps_the_output_of_its_neighbour(tmp_path, monkeypatch):
    source = """
import subprocess, sys, time
def convert(seconds):
    if not seconds:
        time.sleep(0.1)
        sys.exit("bad input")
    subprocess.run(["sleep", str(seconds)], cwd="work", check=True)
    return time.time()
"""
    monkeypatch.chdir(tmp_path)
    os.mkdir("work")
    convert = defined(source)["convert"]
    options = {"context": "threads", "n": 2, "cache": "cache", "progress": False}
    with pytest.raises(SystemExit):
        parallelz.map(convert, [0.5, 0], **options)
    between_s = time.time()
    assert parallelz.map(convert, [0.5], **options)[0] < between_s


def test_a_cached_task_in_the_main_thread_leaves_the_handler_of_ctrl_c_as_it_was(tmp_path):
    before = signal.getsignal(signal.SIGINT)
    assert parallelz.map(abs, [-1], context="threads", n=1, cache=tmp_path) == [1]
    assert signal.getsignal(signal.SIGINT) is before


@pytest.mark.posix(reason="it sends SIGTERM")
def test_a_task_whose_handler_returns_when_its_job_ends_is_not_stored(tmp_path):
    def train(_):
        import os
        import signal
        import time

        stopped = []
        signal.signal(signal.SIGTERM, lambda *_: stopped.append(True))
        os.kill(os.getppid(), signal.SIGTERM)  # the supervisor, as a batch system does
        while not stopped:
            time.sleep(0.01)
        return "half"

    with parallelz.Cluster(n=1, profile_dir=tmp_path / "profile") as rc:
        view = rc.load_balanced_view(cache=tmp_path / "cache")
        with pytest.warns(PerformanceWarning, match="returned after it was told to stop"):
            assert view.map_async(train, [0]).get() == ["half"]


@pytest.mark.forks
@pytest.mark.posix(reason="it sends signals")
def test_a_signal_that_only_the_worker_gets_stores_no_half_result(back_end, tmp_path):
    source = """
import signal, time
def train(name):
    if name:
        number = signal.Signals[name]
        before = signal.signal(number, lambda *_: None)
        signal.raise_signal(number)
        signal.signal(number, before)
    return time.time_ns()
"""
    train, names = defined(source)["train"], ["", "SIGTERM", "SIGUSR1", "", "SIGINT", ""]
    runs = []
    for _ in range(2):
        with pytest.warns(PerformanceWarning, match="returned after it was told to stop"):
            runs.append(parallelz.map(train, names, n=1, cache=tmp_path, progress=False))
    assert [first != again for first, again in zip(*runs, strict=True)] == [*map(bool, names)]
