"""Programs and C libraries in tasks: their output, their memory, and their end."""

from __future__ import annotations

import ctypes
import os
import shutil
import subprocess
import sys
import time
import warnings
from pathlib import Path

import psutil
import pytest
from helpers_systems import WINDOWS

from parallelz import Cluster, EngineError, TaskAborted, TaskTimeout
from parallelz.protocol.outputs import STREAM_LENGTH_MAX
from parallelz.warning_categories import ClusterWarning

pytestmark = pytest.mark.process

TIMEOUT_S = 60


@pytest.fixture(scope="module")
def rc(tmp_path_factory):
    with Cluster(n=1, profile_dir=tmp_path_factory.mktemp("profile")) as client:
        yield client


def finished(view, function, *args, **kwargs):
    result = view.apply_async(function, *args, **kwargs)
    result.get(TIMEOUT_S)
    return result


def pid_in(path):
    give_up_s = time.monotonic() + TIMEOUT_S
    while not (path.exists() and path.read_text().strip()):
        assert time.monotonic() < give_up_s
        time.sleep(0.01)
    return int(path.read_text())


def is_running(pid):
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_text_of_python_programs_and_c_is_in_order(rc):
    def talk():
        print("python")
        subprocess.run("echo program; echo trouble > /dev/stderr", shell=True, check=True)
        print("again")
        ctypes.CDLL(None).printf(b"C \xff")

    for _ in range(2):
        result = finished(rc[:1], talk)
        assert result.stdout == ["python\nprogram\nagain\nC \\xff"]
        assert result.stderr == ["trouble\n"]


def test_each_item_of_a_fast_map_gets_the_text_of_its_program(rc):
    def talk(n):
        return n % 500 == 499 and subprocess.call(f"echo {n}", shell=True)

    result = rc.load_balanced_view().map_async(talk, range(2000), chunksize=1)
    result.get(TIMEOUT_S)
    assert result.stdout == [f"{n}\n" if n % 500 == 499 else "" for n in range(2000)]


def test_a_library_that_holds_the_gil_can_write_more_than_is_kept(rc):
    def flood():
        text = b"first\n" + b"line\n" * STREAM_LENGTH_MAX + b"last\n"
        write = ctypes.PyDLL("ucrtbase")._write if WINDOWS else ctypes.PyDLL(None).write
        write(1, text, len(text))

    text = finished(rc.load_balanced_view(), flood).stdout
    assert text.startswith("first\nline\n")
    assert text.endswith("line\nlast\n")
    kept, _, rest = text.partition("\n... ")
    count, _, end = rest.partition(" characters ...\n")
    assert len(kept) + int(count) + len(end) == 5 * STREAM_LENGTH_MAX + 11
    assert len(text) < 2 * STREAM_LENGTH_MAX


@pytest.mark.parametrize("captures", [False, True])
@pytest.mark.posix(reason="it runs a Bourne shell")
def test_a_failed_command_quotes_its_last_lines(rc, captures):
    script = "seq 100; echo singular >&2; exit 3"
    options = {"shell": True, "check": True, "capture_output": captures}
    with pytest.raises(subprocess.CalledProcessError) as raised:
        finished(rc.load_balanced_view(), subprocess.run, script, **options)
    text = "\n".join([str(raised.value), *getattr(raised.value, "__notes__", ())])
    assert "    100\nThe last lines on stderr:\n    singular" in text


@pytest.mark.parametrize(
    ("script", "grace_s"),
    [
        ("sh -c 'echo $$ > {0}; exec sleep 99'; true", 2 * TIMEOUT_S),
        pytest.param(
            "(setsid sh -c 'echo $$ > {0}; exec sleep 99' &); sleep 99",
            2 * TIMEOUT_S,
            marks=pytest.mark.linux(reason="only there can an engine adopt orphans"),
        ),
        pytest.param(
            "trap '' TERM; sh -c 'echo $$ > {0}; exec sleep 99'; true",
            2,
            marks=pytest.mark.alone(reason="the engine is killed 1 s after the program"),
        ),
    ],
    ids=["grandchild", "daemon", "stubborn"],
)
@pytest.mark.posix(reason="it runs a Bourne shell")
def test_cancelling_ends_the_programs_of_the_task_and_no_others(rc, tmp_path, script, grace_s):
    def serve():
        return subprocess.Popen(["sleep", "99"]).pid

    view = rc.load_balanced_view()
    server = view.apply_async(serve)
    result = view.apply_async(os.system, script.format(tmp_path / "pid"))
    pid = pid_in(tmp_path / "pid")
    result.cancel(grace=grace_s)
    with pytest.raises(TaskAborted):
        result.get(TIMEOUT_S)
    assert not is_running(pid)
    assert is_running(server.get())
    psutil.Process(server.get()).kill()


@pytest.mark.linux(reason="it runs flock")
def test_a_retry_does_not_meet_the_program_of_the_run_before_it(rc, tmp_path):
    script = f"flock --nonblock {tmp_path}/lock sleep 99; true"
    view = rc.load_balanced_view().with_flags(max_runtime=0.3, retries=1)
    with pytest.raises(TaskTimeout):
        finished(view, subprocess.run, script, shell=True)


@pytest.mark.posix(reason="it runs a Bourne shell")
def test_a_timeout_of_subprocess_ends_more_than_the_shell(rc, tmp_path):
    def solve(path):
        shell = subprocess.Popen(f"sh -c 'echo $$ > {path}; exec sleep 99'; true", shell=True)
        while not (path.exists() and path.read_text()):
            time.sleep(0.01)
        shell.kill()  # as `subprocess.run` does at its timeout
        shell.wait()
        raise subprocess.TimeoutExpired(shell.args, 1)

    with pytest.raises(subprocess.TimeoutExpired):
        finished(rc.load_balanced_view(), solve, tmp_path / "pid")
    assert not is_running(pid_in(tmp_path / "pid"))


def test_peak_memory_includes_programs_and_is_in_the_history(rc):
    view = rc.load_balanced_view()
    code = "import time; mesh = b'x' * 150_000_000; time.sleep(1.5)"
    large = finished(view, subprocess.call, [sys.executable, "-c", code])
    small = finished(view, time.sleep, 0.3)
    assert 140e6 < large.peak_memory - small.peak_memory < 200e6
    records = rc.db_query({"msg_id": large.msg_ids[0]}, ["peak_memory"])
    assert records[0]["peak_memory"] == large.peak_memory


def test_a_balanced_task_that_changes_the_directory_causes_one_warning(rc, tmp_path):
    before = rc[:].apply_sync(os.getcwd)[0]
    with warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always")
        rc[:].apply_sync(os.chdir, tmp_path)
        assert not told
        for path in (tmp_path.parent, tmp_path, before):
            finished(rc.load_balanced_view(), os.chdir, path)
            assert len(told) == 1  # whether or not `get` had to wait
    assert f"to {tmp_path.parent}, so later tasks start there" in str(told[0].message)


def test_get_gives_a_warning_that_has_arrived_with_the_result(rc):
    result = finished(rc.load_balanced_view(), abs, -1)
    rc.connection.pump.notices.append(ClusterWarning("a notice"))
    with pytest.warns(UserWarning, match="a notice"):
        assert result.get() == 1


@pytest.mark.filterwarnings("ignore:tasks wait")
@pytest.mark.posix(reason="it runs a Bourne shell")
def test_the_server_of_an_initializer_outlives_the_task_but_not_a_crash(tmp_path):
    def serve(path):
        Path(path).write_text(
            str(subprocess.Popen(["sleep", "99"], start_new_session=True).pid)
        )

    def crash():
        ctypes.CDLL(None).puts(b"the matrix is singular")
        os._exit(2)

    with Cluster(n=1, profile_dir=tmp_path / "profile") as client:
        client.add_initializer(serve, str(tmp_path / "server"))
        client[0].apply_async(os._exit, 1).get(TIMEOUT_S, return_exceptions=True)
        (tmp_path / "server").unlink()
        view = client.load_balanced_view()
        result = view.apply_async(os.system, f"echo $$ | tee {tmp_path}/pid; sleep 99")
        pid_in(tmp_path / "pid")
        result.cancel(grace=TIMEOUT_S)
        result.get(TIMEOUT_S, return_exceptions=True)
        server = pid_in(tmp_path / "server")
        assert is_running(server)
        with pytest.raises(
            EngineError, match=r"exit code 2\n.*stdout:\n    the matrix is singular"
        ):
            finished(view, crash)
        assert not is_running(server)


@pytest.mark.service
@pytest.mark.skipif(not shutil.which("mpiexec"), reason="needs MPI")
def test_mpiexec_starts_as_many_ranks_as_the_task_has_cores(tmp_path, monkeypatch):
    monkeypatch.setenv("OMPI_ALLOW_RUN_AS_ROOT", "1")
    monkeypatch.setenv("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", "1")
    with Cluster(n=4, profile_dir=tmp_path) as client:
        view = client.load_balanced_view().with_flags(cores=4)
        result = finished(view, subprocess.check_call, ["mpiexec", "-n", "4", "echo", "rank"])
    assert result.stdout == "rank\n" * 4
