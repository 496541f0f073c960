"""At the limits of its system, a program gets right results, or an error with the cause."""

import signal
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="it needs forks and their limits")]


def run(tmp_path, code, redirection=""):
    (tmp_path / "program.py").write_text(f"import os, parallelz\n{code}")
    command = ["sh", "-c", f'exec "$0" program.py {redirection}', sys.executable]
    return subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False
    )


@pytest.mark.parametrize("redirection", [">&-", "2>&-"])
def test_a_standard_stream_may_be_closed(tmp_path, redirection):
    code = """
def double(x):
    print(x)
    return 2 * x
for options in {}, {"cache": "cache"}, {"retries": 1}:
    assert parallelz.map(double, range(3), n=1, **options) == [0, 2, 4]
"""
    done = run(tmp_path, code, redirection)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_limit_of_processes_is_named_and_nothing_hangs(tmp_path):
    code = """
import psutil, threading
def fake_start(thread, program=os.getpid(), start=threading.Thread.start):
    if os.getpid() == program:  # the real limit does not bind root
        raise RuntimeError("can't start new thread")
    start(thread)
threading.Thread.start = fake_start
for start in (
    lambda: parallelz.map(abs, [1], n=1, retries=1),
    lambda: parallelz.map(abs, [1, 2], n=2, context="threads"),
    lambda: parallelz.Cluster(n=1, profile_dir="profile").start_cluster_sync(),
    lambda: parallelz.Pool(1),
):
    try:
        start()
    except (RuntimeError, parallelz.ClusterError) as error:
        print("ulimit -u" in f"{error} {vars(error)}", psutil.Process().children())
"""
    done = run(tmp_path, code)
    assert done.stdout == "True []\n" * 4, done.stderr


def test_the_limit_of_open_files_is_named(tmp_path):
    code = """
import resource
resource.setrlimit(resource.RLIMIT_NOFILE, (48, 48))
parallelz.map(abs, range(4), n=4, retries=1)
"""
    before, _, error = run(tmp_path, code).stderr.partition("ClusterError")
    assert "ulimit -Hn" in error
    assert "ulimit -Hn" not in before


def test_a_timeout_may_be_longer_than_the_system_can_wait(tmp_path):
    code = "print(parallelz.map(abs, [-1], n=1, cluster_options={'engine_timeout': 1e10}))"
    done = run(tmp_path, code)
    assert done.stdout == "[1]\n", done.stderr


@pytest.mark.parametrize("options", ["", "retries=1", "context='threads'"])
def test_ctrl_c_kills_the_script_by_its_signal_so_that_a_shell_loop_ends(tmp_path, options):
    code = f"""
import signal, time
signal.signal(signal.SIGINT, signal.default_int_handler)
def press_ctrl_c(pid):
    os.kill(pid, signal.SIGINT)
    for _ in range(6000):
        time.sleep(0.01)
parallelz.map(press_ctrl_c, [os.getpid()], n=1, {options})
"""
    assert run(tmp_path, code).returncode == -signal.SIGINT
