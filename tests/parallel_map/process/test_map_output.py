"""Each line that a script prints arrives once, with buffered output and with any reader."""

import os
import subprocess
import sys
import textwrap
import time
from collections import Counter

import psutil
import pytest

from parallelz.parallel_map.bare.choice import SWITCH_VARIABLE

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="only Linux forks the program")]

HEAD = """
import os, subprocess, sys, threading, time
from functools import partial
from pathlib import Path
import parallelz
run = partial(parallelz.map, n=2, progress=False, context={context!r})
"""

everywhere = pytest.mark.parametrize("workers", ["bare", "cluster", "spawn"])
on_forks = pytest.mark.parametrize("workers", ["bare", "cluster"])


@pytest.fixture
def workers():
    return "bare"


@pytest.fixture
def start(tmp_path, workers):
    def start(script):
        head = HEAD.format(context="spawn" if workers == "spawn" else None)
        (tmp_path / "script.py").write_text(head + textwrap.dedent(script))
        return subprocess.Popen(
            [sys.executable, "script.py"],
            cwd=tmp_path,
            env=os.environ | {SWITCH_VARIABLE: "1" if workers == "cluster" else ""},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    return start


@pytest.fixture
def run(start):
    def run(script):
        with start(script) as process:
            try:
                stdout, stderr = process.communicate(timeout=90)
            finally:
                process.kill()
        assert process.returncode == 0, stderr
        return stdout, stderr

    return run


def wait_until(is_true):
    give_up_s = time.monotonic() + 60
    while not is_true():
        assert time.monotonic() < give_up_s
        time.sleep(0.05)


@everywhere
def test_a_reader_that_pauses_gets_every_line(start, tmp_path, workers):
    script = """
        def simulate(sample):
            Path(f"{sample}.begun").touch()
            print("\\n".join(f"{sample} {read} {'ACGT' * 50}" for read in range(1000)))
        run(simulate, range(200))
    """
    counts = [-1]

    def stands_still():
        time.sleep(0.5)
        counts.append(len([*tmp_path.glob("*.begun")]))
        return counts[-2] == counts[-1] > 0

    with start(script) as process:
        wait_until(stands_still)
        stdout, stderr = process.communicate()
    if workers == "bare":
        assert counts[-1] < 50  # of 200 kB each
    lines = [f"{k} {read} {'ACGT' * 50}" for k in range(200) for read in range(1000)]
    assert sorted(stdout.splitlines()) == sorted(lines)
    assert stderr == ""


@everywhere
def test_the_program_does_not_keep_what_it_has_shown(run):
    script = """
        import tracemalloc
        def talk(_):
            print(("x" * 999 + "\\n") * 500, end="")
            time.sleep(0.02)
        sys.stdout = open(os.devnull, "w")
        run(abs, [1, 2])
        class Result:
            def __reduce__(self):
                return tracemalloc.get_traced_memory, ()
        tracemalloc.start()
        *_, (kept, _) = run(lambda k: talk(k) or k < 159 or Result(), range(160))
        sys.stderr.write(str(kept))
    """
    assert int(run(script)[1]) < 40e6  # of 80 MB


@everywhere
def test_a_flood_of_one_task_is_complete_or_stderr_says_so(run, workers):
    stdout, stderr = run("run(lambda _: print('line\\n' * 8_000_000, end=''), [0])")
    if workers == "bare":
        assert (stdout.count("line\n"), len(stdout), stderr) == (8_000_000, 40_000_000, "")
    else:
        assert "Not all output of 1 task is shown" in stderr


def test_long_lines_and_rows_of_csv_stay_whole(run):
    script = """
        def export(letter):
            print(letter * 3_000_000)
            for _ in range(20):
                sys.stdout.write(f"{letter}, ")
                time.sleep(0.01)
                sys.stdout.write("1 \\r")
                time.sleep(0.01)
                sys.stdout.write("\\n")
        run(export, "ab")
    """
    found = Counter(run(script)[0].splitlines())
    assert found == {"a" * 3_000_000: 1, "b" * 3_000_000: 1, "a, 1 ": 20, "b, 1 ": 20}


@pytest.mark.parametrize(
    "disturb",
    [
        "signal.signal(signal.SIGALRM, lambda *_: None); signal.setitimer(0, 0.001, 0.001)",
        "os.set_blocking(1, False)",
    ],
)
def test_a_write_that_is_cut_short_goes_on(run, disturb):
    script = f"""
        import signal
        def talk(_):
            {disturb}
            print("line\\n" * 2_000_000, end="")
        run(talk, [0])
    """
    assert len(run(script)[0]) == 10_000_000


@everywhere
def test_a_shell_that_opens_stderr_again_erases_nothing(run, workers):
    # An engine captures the output of programs in a file, which a second `>` would empty.
    count = 3 if workers == "bare" else 1
    script = f"""
        def align(sample):
            print("aligning", file=sys.stderr)
            subprocess.run("echo warned > /dev/stderr;" * {count}, shell=True, check=True)
        run(align, range(40))
    """
    assert Counter(run(script)[1].splitlines()) == {"aligning": 40, "warned": 40 * count}


@everywhere
def test_workers_repeat_nothing_that_the_program_has_buffered(run, tmp_path):
    script = """
        import ctypes
        class Tee:
            def __init__(self):
                self.terminal = sys.stdout
            def write(self, text):
                self.terminal.write(text)
                with open("log", "a") as log:
                    log.write(text)
            def flush(self):
                pass
        def solve(number):
            print("row", number)
            if number == 1:
                time.sleep(1)
                os._exit(1)
        sys.stdout = Tee()
        ctypes.CDLL(None).puts(b"banner")
        for step in range(2):
            print("step", step)
            run(solve, range(3 * step, 3 * step + 3), n=1, return_exceptions=True)
    """
    lines = ["step 0", "row 0", "row 1", "row 2", "step 1", "row 3", "row 4", "row 5"]
    printed = run(script)[0].splitlines()
    printed.remove("banner")
    assert printed == (tmp_path / "log").read_text().splitlines() == lines


@on_forks
def test_a_record_that_is_logged_to_a_tee_is_in_its_file_once(run, tmp_path):
    script = """
        import logging
        class Tee:
            terminal, log = sys.stdout, open("log", "w")
            def write(self, text):
                self.terminal.write(text)
                self.log.write(text)
            def flush(self):
                self.log.flush()
        sys.stdout = Tee()
        logging.basicConfig(stream=sys.stdout, format="%(message)s")
        run(logging.error, "ab", n=1)
    """
    assert run(script) == ("a\nb\n", "")
    assert (tmp_path / "log").read_text() == "a\nb\n"


def test_workers_of_a_pool_repeat_nothing_that_the_program_has_buffered(run):
    script = """
        import ctypes
        class Tee:
            write = sys.stdout.write
            def flush(self):
                pass
        sys.stdout = Tee()
        ctypes.CDLL(None).puts(b"banner")
        print("start")
        with parallelz.Pool(2) as pool:
            pool.map(abs, range(4))
            pool.close()
            pool.join()
    """
    assert sorted(run(script)[0].split()) == ["banner", "start"]


@on_forks
def test_a_thread_may_be_printing_while_the_program_forks(run):
    script = """
        def talk():
            while not done.is_set():
                sys.stdout.write("tick\\n" * 20_000)
                sys.stdout.flush()
                ticks.append(20_000)
        def task(number, out=sys.stdout):
            out.write("task\\n")
        run(abs, [1, 2])  # its imports would take long beside the thread
        done, ticks = threading.Event(), []
        thread = threading.Thread(target=talk)
        thread.start()
        for _ in range(3):
            run(task, range(2))
        done.set()
        thread.join()
        sys.stderr.write(str(sum(ticks)))
    """
    stdout, stderr = run(script)
    counts = stdout.count("tick\n"), stdout.count("task\n")
    assert (*counts, len(stdout)) == (int(stderr), 6, 5 * (int(stderr) + 6))


@on_forks
def test_streams_that_the_program_or_a_task_has_wrapped_again_work(run):
    script = """
        import io
        sys.stdout = io.TextIOWrapper(sys.stdout.buffer, encoding="utf-8")
        def task(number, out=sys.stdout):
            if not number:
                sys.stdout = io.TextIOWrapper(sys.stdout.buffer, line_buffering=True)
            print("printed", number)
            out.write(f"written {number}\\n")
        run(task, range(2), n=1)
    """
    lines = sorted(run(script)[0].splitlines())
    assert lines == ["printed 0", "printed 1", "written 0", "written 1"]


@on_forks
def test_a_task_may_sync_its_output_but_no_pipe_of_its_own(run):
    script = """
        import pickle
        def report(number):
            print(number, flush=True)
            os.fsync(sys.stdout.fileno())
            pickle.loads(pickle.dumps(os.fsync))(sys.stderr)
            try:
                os.fsync(os.pipe()[1])
            except OSError as error:
                return error.strerror
        print(*run(report, [7]))
    """
    assert run(script) == ("7\nInvalid argument\n", "")


@on_forks
def test_what_is_printed_after_the_last_item_arrives(run):
    script = """
        import atexit
        def task(_):
            atexit.register(print, "saved")
        run(task, [0])
    """
    assert run(script)[0] == "saved\n"


def test_a_daemon_can_print_after_the_map(run, tmp_path):
    script = """
        command = "until [ -e ended ]; do sleep 0.05; done; seq 100000 && touch survived"
        run(lambda _: subprocess.Popen(command, shell=True, start_new_session=True).pid, [0])
    """
    run(script)
    (tmp_path / "ended").touch()
    wait_until((tmp_path / "survived").exists)


@everywhere
def test_a_server_lives_until_the_map_ends(run):
    script = """
        import psutil
        def wait_for(name):
            while not os.path.exists(name):
                time.sleep(0.02)
        def annotate(number):
            if number == 0:
                Path("new").write_text(str(subprocess.Popen(["sleep", "100"]).pid))
                os.rename("new", "pid")
                wait_for("begun")
            else:
                Path("begun").touch()
                wait_for("pid")
                time.sleep(1)
            server = psutil.Process(int(Path("pid").read_text()))
            return server.pid, server.status()
        print(*run(annotate, range(2))[1])
    """
    pid, status = run(script)[0].split()
    assert status == psutil.STATUS_SLEEPING

    def has_ended():
        try:
            return psutil.Process(int(pid)).status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    wait_until(has_ended)


THREAD = "threading.Thread(target=wait_for_warning, name='uploader').start()"
QUEUE = "traces.put(bytes(200_000))"


@pytest.mark.parametrize(
    ("workers", "work", "awaited"),
    [
        ("bare", THREAD, "the thread 'uploader'"),
        ("bare", QUEUE, "read a multiprocessing.Queue"),
        ("bare", "import atexit; atexit.register(wait_for_warning)", "an exit handler"),
        ("cluster", QUEUE, "read a multiprocessing.Queue"),
        ("spawn", THREAD, "the thread 'uploader'"),
    ],
)
def test_a_map_says_what_it_waits_for_after_its_last_item(run, work, awaited):
    script = f"""
        import multiprocessing, warnings
        traces = multiprocessing.Queue()
        def wait_for_warning():
            while not os.path.exists("warned"):
                time.sleep(0.05)
        def show(message, category, *_):
            print(category.__name__, message)
            Path("warned").touch()
            if "Queue" in str(message):
                traces.get()
        def task(number):
            {work}
            return number
        warnings.showwarning = show
        print(run(task, [7]))
    """
    warning, results = run(script)[0].splitlines()
    assert warning.startswith("ClusterWarning a worker has finished its items")
    assert awaited in warning
    assert results == "[7]"


@on_forks
def test_the_streams_of_the_program_keep_their_names(run):
    script = """
        sys.stderr = open(2, "w", closefd=False)
        streams = [sys.stdout, sys.stdout.buffer, sys.__stderr__, sys.stderr]
        print(*run(lambda k: streams[k].name, range(4)))
    """
    assert run(script)[0] == "<stdout> <stdout> <stderr> 2\n"


@on_forks
def test_a_handler_can_log_to_a_codec_around_the_detached_stream(run):
    script = """
        import codecs, logging
        sys.stderr = codecs.getwriter("utf-8")(sys.stderr.detach())
        logging.basicConfig(format="%(message)s")
        run(logging.error, ["cold", "warm"])
    """
    assert sorted(run(script)[1].splitlines()) == ["cold", "warm"]


@everywhere
def test_a_replaced_stream_gets_each_line_in_a_call_of_its_own(run):
    script = """
        class Stamped:
            def write(self, text):
                os.write(1, f"noon: {text}".encode())
            def flush(self):
                pass
        sys.stdout = Stamped()
        run(lambda _: print("one\\ntwo"), [0])
    """
    assert run(script)[0] == "noon: one\nnoon: two\n"


def test_long_lines_of_threads_stay_whole(run):
    script = """
        def write(letter):
            for _ in range(10):
                sys.stdout.write(letter * 100_000 + "\\n")
        def task(letters):
            threads = [threading.Thread(target=write, args=[each]) for each in letters]
            for step in (threading.Thread.start, threading.Thread.join):
                for thread in threads:
                    step(thread)
        run(task, ["abc"])
    """
    lines = run(script)[0].splitlines()
    assert Counter((*set(line), len(line)) for line in lines) == {
        (letter, 100_000): 10 for letter in "abc"
    }


def test_a_task_can_fork_while_its_thread_prints(run):
    script = """
        def task(_):
            done = threading.Event()
            def chatter():
                while not done.is_set():
                    sys.stderr.write("." * 70_000 + "\\n")
            threading.Thread(target=chatter).start()
            for _ in range(5):
                if not (pid := os.fork()):
                    print("child")
                    os._exit(0)
                os.waitpid(pid, 0)
            done.set()
        run(task, [0])
    """
    assert run(script)[0] == "child\n" * 5


@pytest.mark.parametrize("command", ["true", "sleep 1 &"])
def test_an_idle_worker_ends_with_its_last_program(run, command):
    script = f"""
        import atexit
        def task(is_long):
            if not is_long:
                while not os.path.exists("begun"):
                    time.sleep(0.02)
                atexit.register(Path("ended").touch)
                return os.system({command!r})
            Path("begun").touch()
            while not os.path.exists("ended"):
                time.sleep(0.02)
            return 1
        print(run(task, [True, False]))
    """
    assert run(script)[0] == "[1, 0]\n"
