"""Tasks and their programs can print and save their work after the script has been killed."""

import contextlib
import os
import signal
import subprocess
import sys
import time

import psutil
import pytest
from helpers_slurm import running_slurm

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="only Linux forks the program")]

SOLVER = """
save() {
    trap '' TERM
    until [ -e script-is-dead ]; do sleep 0.02; done
    seq 50000 && seq 50000 >&2 && touch "saved-$1"
    exit
}
trap "save $1" TERM
touch "ready-$1"
while :; do sleep 0.1; done
"""

SCRIPT = """
import os, signal, subprocess, sys, time
from pathlib import Path
import parallelz

def save(name):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    while not Path("script-is-dead").exists():
        time.sleep(0.02)
    time.sleep(float(os.environ.get("SAVING_S", 0)))
    print("state " * 50_000)
    os.write(2, b"state " * 50_000)
    Path(f"saved-{name}").touch()
    os._exit(1)

def work(name):
    if name == "crash":
        os._exit(1)
    if name == "solver":
        subprocess.run(["sh", "solver.sh", name])
    signal.signal(signal.SIGTERM, lambda *_: save(name))
    Path(f"ready-{name}").touch()
    while True:
        time.sleep(0.1)

signal.signal(signal.SIGPIPE, signal.SIG_DFL)
parallelz.map(work, sys.argv[1:], n=2, return_exceptions=True, progress=False)
"""


def wait_until(is_true):
    give_up_s = time.monotonic() + 60
    while not is_true():
        assert time.monotonic() < give_up_s
        time.sleep(0.02)


def has_ended(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.fixture
def has_two(tmp_path):
    (tmp_path / "script.py").write_text(SCRIPT)
    (tmp_path / "solver.sh").write_text(SOLVER)
    return lambda word: len([*tmp_path.glob(f"{word}-*")]) == 2


@pytest.mark.alone(reason="handlers get only two seconds after their script has died")
@pytest.mark.parametrize(
    ("number", "hits_all", "first_items"),
    [
        (signal.SIGTERM, False, []),
        (signal.SIGKILL, False, ["crash"]),
        (signal.SIGTERM, True, []),
    ],
)
def test_handlers_print_much_and_save(
    tmp_path, has_two, back_end, number, hits_all, first_items
):
    command = [sys.executable, "script.py", *first_items, "task", "solver"]
    with subprocess.Popen(command, cwd=tmp_path) as script:
        try:
            wait_until(lambda: has_two("ready"))
            others = psutil.Process(script.pid).children(recursive=True)
            for each in others * hits_all:  # as a batch system does
                with contextlib.suppress(psutil.NoSuchProcess):
                    each.send_signal(number)
        finally:
            script.send_signal(number)
    (tmp_path / "script-is-dead").touch()
    wait_until(lambda: all(map(has_ended, others)))
    assert has_two("saved")


@pytest.mark.parametrize("back_end", ["cluster"], indirect=True)
def test_handlers_have_no_time_limit_when_a_job_ends(tmp_path, has_two, back_end):
    command = [sys.executable, "script.py", "one", "two"]
    in_job = {**os.environ, "SLURM_JOB_ID": "1", "SAVING_S": "3"}
    with subprocess.Popen(command, cwd=tmp_path, env=in_job) as script:
        try:
            wait_until(lambda: has_two("ready"))
            others = psutil.Process(script.pid).children(recursive=True)
            for each in others:
                with contextlib.suppress(psutil.NoSuchProcess):
                    each.terminate()
        finally:
            script.terminate()
    (tmp_path / "script-is-dead").touch()
    wait_until(lambda: all(map(has_ended, others)))
    assert has_two("saved")


NOTES_SIGNALS = """
import errno, fcntl, os, signal, sys, time
from pathlib import Path
import parallelz
from parallelz.parallel_map.bare.standby import Standby

case = sys.argv[1]
is_guarded = Path("guarded")

def wait_for(path):
    while not Path(path).exists():
        time.sleep(0.01)

def fork_helper():
    if not os.fork():
        wait_for("signals")  # so it lets go of the script's pipes while the task saves
        os._exit(0)

def start_guard(*args, start=Standby.start):
    if case == "early helper":
        fork_helper()
    start(*args)
    if case == "late helper":
        fork_helper()
    is_guarded.touch()

def without_setsig(fd, command, *args, call=fcntl.fcntl):
    if command == fcntl.F_SETSIG:
        raise OSError(errno.EINVAL, "as in a sandbox")
    return call(fd, command, *args)

def note_signal(*_):
    with open("signals", "a") as file:
        print("SIGTERM", file=file)

def work(number):
    wait_for(is_guarded)
    if number == 0:
        if case == "replaced worker":
            os._exit(1)
        return
    signal.signal(signal.SIGTERM, note_signal)
    Path("ready").touch()
    time.sleep(120)

Standby.start = start_guard
if case == "sandbox":
    fcntl.fcntl = without_setsig
parallelz.map(work, range(2), n=1, return_exceptions=True, progress=False)
"""


@pytest.mark.parametrize(
    "case", ["plain", "early helper", "late helper", "sandbox", "replaced worker"]
)
def test_a_task_gets_sigterm_when_its_script_is_killed(tmp_path, case):
    with subprocess.Popen([sys.executable, "-c", NOTES_SIGNALS, case], cwd=tmp_path) as script:
        try:
            wait_until((tmp_path / "ready").exists)
            others = psutil.Process(script.pid).children(recursive=True)
        finally:
            script.kill()
    wait_until(lambda: all(map(has_ended, others)))
    assert (tmp_path / "signals").read_text().startswith("SIGTERM\n")


def test_a_task_sees_that_its_parent_process_was_killed(tmp_path):
    script = """if True:
        import multiprocessing, os, signal, time, parallelz
        from pathlib import Path

        def work(_):
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            parent = multiprocessing.parent_process()
            time.sleep(1)  # for the guard to start
            if parent.is_alive():
                os.kill(parent.pid, signal.SIGKILL)
                parent.join()
                os.read(parent.sentinel, 1)  # a watchdog may wait like this, too
                Path("saved").touch()
            os._exit(0)

        parallelz.map(work, [0], n=1, progress=False)
    """
    subprocess.run([sys.executable, "-c", script], cwd=tmp_path, check=False)
    wait_until((tmp_path / "saved").exists)


def test_a_script_can_terminate_its_children_and_wait_for_them(tmp_path):
    script = """if True:
        import os, signal, time, parallelz, psutil
        program = os.getpid()
        def stop(*_):
            children = psutil.Process().children()
            for each in children:
                each.terminate()
            os._exit(len(psutil.wait_procs(children, 60)[1]))
        def work(_):
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            time.sleep(0.5)  # for the other children to start
            os.kill(program, signal.SIGTERM)
            time.sleep(120)
        signal.signal(signal.SIGTERM, stop)
        parallelz.map(work, [0], n=1)
    """
    subprocess.run([sys.executable, "-c", script], cwd=tmp_path, check=True)


def test_a_worker_starts_no_further_item_without_its_script(tmp_path):
    script = """if True:
        import os, signal, time, parallelz
        program = os.getpid()
        def work(number):
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            if number == 0:
                os.kill(program, signal.SIGKILL)
                while os.getppid() == program:
                    time.sleep(0.01)
                time.sleep(0.05)
            print("state " * 50_000)
            with open("done", "a") as file:
                print(os.getpid(), file=file)
        parallelz.map(work, range(3), n=1)
    """
    subprocess.run([sys.executable, "-c", script], cwd=tmp_path, check=False)
    done = tmp_path / "done"
    wait_until(lambda: done.exists() and done.read_text())
    with contextlib.suppress(psutil.NoSuchProcess):
        worker = psutil.Process(int(done.read_text().split()[0]))
        wait_until(lambda: has_ended(worker))
    assert len(done.read_text().split()) == 1


@pytest.mark.service
@pytest.mark.alone(reason="this Slurm kills a job two seconds after SIGTERM")
def test_handlers_save_when_slurm_ends_the_job(tmp_path, tmp_path_factory, has_two, back_end):
    command = (
        f"trap : TERM; {sys.executable} script.py task solver; touch script-is-dead; sleep 9"
    )
    with running_slurm(tmp_path_factory.mktemp("slurm")) as slurm:  # a short path for sockets
        job = slurm.run(
            "sbatch", "--parsable", "-c", "2", "-D", str(tmp_path), "--wrap", command
        )
        try:
            slurm.wait_until(lambda: has_two("ready"))
        finally:
            slurm.run("scancel", job)
        slurm.wait_until(lambda: not slurm.run("squeue", "-h"))
    assert has_two("saved")
