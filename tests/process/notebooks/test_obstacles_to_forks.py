"""What keeps a map from forking a real kernel, and how the user is told."""

import pytest
from helpers_kernel import running_kernel

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="only Linux forks a kernel")]

FIRST_CELL = """
import concurrent.futures, contextlib, fcntl, functools, importlib, multiprocessing
import os, pathlib, socket, subprocess, sys, tempfile, threading, warnings, parallelz
from parallelz.parallel_map.kernel.obstacles import obstacle_to
sys.mark = 7
def is_fork(_):
    return hasattr(sys, "mark")
def run():
    print(*parallelz.map(is_fork, [0], n=1, progress=False))
def obstacle(function=is_fork, is_lazy=False):
    print(obstacle_to(function, is_lazy=is_lazy, shares_connections=False) or "none")
@contextlib.contextmanager
def thread(start=lambda wait: threading.Thread(target=wait, name="poller").start()):
    before, done = {*threading.enumerate()}, threading.Event()
    start(done.wait)
    started = {*threading.enumerate()} - before
    yield
    done.set()
    for each in started:
        each.join()
@contextlib.contextmanager
def module(name, text):
    pathlib.Path(f"{name}.py").write_text(text)
    importlib.invalidate_caches()
    yield importlib.import_module(name)
    del sys.modules[name]
@contextlib.contextmanager
def program(code):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-uc", code], **pipes) as running:
        yield running
"""

SERVER = (
    "import socket, sys; server = socket.create_server(('127.0.0.1', 0));"
    " print(server.getsockname()[1]); sys.stdin.read()"
)


@pytest.fixture(scope="module")
def kernel(tmp_path_factory):
    with running_kernel(tmp_path_factory.mktemp("notebook"), FIRST_CELL) as kernel:
        yield kernel


@pytest.fixture
def own_kernel(tmp_path):
    """Start a kernel for a test that leaves it with a kept cluster."""
    with running_kernel(tmp_path, FIRST_CELL) as kernel:
        yield kernel


@pytest.mark.parametrize(
    ("block", "reason"),
    [
        ("thread()", "the thread 'poller' runs in the kernel"),
        ("socket.socket(type=socket.SOCK_DGRAM)", "the kernel has an open connection"),
        ("program('import sys; sys.stdin.read()')", "a pipe to a subprocess"),
        (
            f"program({SERVER!r}) as server,"
            " socket.create_connection(('127.0.0.1', int(server.stdout.readline())))",
            "the kernel has an open connection",
        ),
        (
            r"module('solver', 'import os\ndef name(): return os.getpid()\nSCRATCH = name()')",
            "the import of your module 'solver' calls getpid",
        ),
        (r"module('lazy', 'import os\ndef name(): return os.getpid()')", "none"),
        (
            r"module('dice', 'import random\nclass Die: rng = random.Random()')",
            "your module 'dice' keeps a random generator",
        ),
        ("open('notes.txt', 'w')", "none"),
    ],
    ids=["thread", "udp", "pipes", "tcp", "import", "function", "generator", "file"],
)
def test_an_obstacle_counts_as_long_as_it_lasts(kernel, block, reason):
    during, after = kernel.run(f"with {block}:\n    obstacle()\nobstacle()").text.splitlines()
    assert during.endswith(reason)
    assert after == "none"


KEPT = {
    "global": ("def get():\n global d\n d = d or tempfile.mkdtemp()", "kept.get calls mkdtemp"),
    "attribute": ("def get(job): job.name = os.getpid()", "kept.get calls getpid"),
    "dict": ("D = {}\ndef get(): D[0] = os.getpid()", "kept.get calls getpid"),
    "property": (
        "class A:\n @functools.cached_property\n def get(self): return os.getpid()",
        "kept.get calls getpid",
    ),
    "memo": ("@functools.cache\ndef get(): return os.getpid()", "kept.get calls getpid"),
    "bounded_memo": (
        "class A:\n def __init__(self): self.name = os.getpid()\n"
        "@functools.lru_cache(1)\ndef get(): return A()",
        "kept.get calls getpid",
    ),
    "append": ("D = []\ndef get(): D.append(os.getpid())", "kept.get calls getpid"),
    "alias": ("from uuid import uuid4 as new\nNAME = new()", "calls new"),
    "drawn": ("NAME = f'in{random.randint(0, 999)}'", "makes a unique name"),
    "clock": ("def get(job): job.name = now().strftime('%M%S%f')", "makes a unique name"),
    "seconds": ("import time\nNAME = f'run_{time.time()}'", "calls time.time"),
    "moment": ("import datetime as d\nNAME = d.datetime.now().isoformat()", "d.datetime.now"),
    "duration": ("import time\ndef get(job): job.began = time.time()", "none"),
    "unknown": ("from queue import Queue\ndef new(): return Queue()\nQ = new()", "calls Queue"),
    "default": ("def get(name=os.getpid()): return name", "calls getpid"),
    "known": (
        "import numpy as np\nfrom pathlib import Path\nfrom os.path import join\n"
        "class A: pass\nX = np.ones(3).sum(), Path(join('a', 'b')), os.environ.get('A'), A()",
        "none",
    ),
    "entropy": ("import secrets\nSEED = secrets.randbits(128)", "calls randbits"),
    "array": ("def get():\n global a\n a = multiprocessing.Array('d', 9)", "calls Array"),
    "root": ("def get():\n global s\n s = np.random.SeedSequence()", "without a seed"),
    "seeded_root": ("def get():\n global s\n s = np.random.SeedSequence(1)", "none"),
    "date": ("from datetime import date\nNAME = date.today()\nX = random.random()", "none"),
    "held": (
        "import argparse\nA = argparse.Namespace(r=random.Random())",
        "a random generator",
    ),
    "local": ("def get(d): d[0] = os.getpid()", "none"),
    "constructor": ("class A:\n def __init__(self): self.name = os.getpid()", "none"),
    "parameter": ("def get(memo={}): memo[0] = os.getpid()", "kept.get calls getpid"),
    "process": ("def get(job): job.name = current_process().pid", "calls current_process"),
    "singleton": (
        "class get:\n def __new__(cls):\n  cls.name = os.getpid()",
        "kept.get calls getpid",
    ),
    "memory": ("work = mmap.mmap(-1, 8)", "calls mmap"),
    "file": ("with tempfile.TemporaryFile() as work: pass", "calls TemporaryFile"),
    "spool": ("with tempfile.SpooledTemporaryFile(): pass", "calls SpooledTemporaryFile"),
    "thread": ("own = threading.local()\nown.rng = random.Random()", "a random generator"),
    "stream": (
        "def draw(rng): yield rng.random()\nnoise = draw(random)",
        "keeps a generator",
    ),
    "list": ("chains = [(0, random.Random())]", "a random generator"),
    "sqlite": ("db = sqlite3.connect(':memory:')\ndb.close()", "a connection of SQLite"),
    "held_lock": ("lock = threading.Lock()\nlock.acquire()", "'kept' is held"),
    "free_lock": ("lock = threading.Lock()", "none"),
    "library": ("log = logging.getLogger()\nout = sys.stdout", "none"),
}


@pytest.mark.parametrize("kind", KEPT)
def test_what_a_module_keeps_for_one_process_counts(kernel, kind):
    code, reason = KEPT[kind]
    imports = "import functools, logging, mmap, os, random, sqlite3, sys, tempfile, threading\n"
    shown = kernel.run(f"with module('kept_{kind}', {imports + code!r}):\n    obstacle()")
    assert shown.text.replace(f"kept_{kind}", "kept").endswith(f"{reason}\n")


def test_a_transaction_of_sqlite_counts_only_for_an_imap(kernel):
    shown = kernel.run("""
import sqlite3
with contextlib.closing(sqlite3.connect("runs.db")) as database:
    database.execute("begin immediate")
    obstacle()
    obstacle(is_lazy=True)
    database.commit()
    obstacle(is_lazy=True)
""")
    assert shown.text == "none\nthe kernel has locked a file\nnone\n"


def test_temporary_tables_of_sqlite_count_once_they_are_in_a_file(kernel):
    shown = kernel.run("""
import sqlite3
with contextlib.closing(sqlite3.connect("runs.db")) as database:
    database.execute("create temp table scratch (data)")
    obstacle()
    database.execute("insert into scratch values (zeroblob(9000000))")
    obstacle()
obstacle()
""")
    assert shown.text == "none\nthe kernel has a scratch file, such as SQLite's\nnone\n"


def test_only_an_unseeded_generator_of_numpy_counts(kernel):
    pytest.importorskip("numpy")
    shown = kernel.run("""
for name, seed in [("seeded", 0), ("unseeded", None)]:
    with module(name, f"import numpy\\nrng = numpy.random.default_rng({seed})"):
        obstacle()
""")
    assert shown.text == "none\nyour module 'unseeded' keeps a random generator\n"


def test_a_pool_of_threads_counts_only_while_it_is_busy(kernel):
    shown = kernel.run("""
with concurrent.futures.ThreadPoolExecutor(1, "fetch") as pool:
    began, done = threading.Event(), threading.Event()
    pool.submit(lambda: (began.set(), done.wait()))
    began.wait()
    obstacle()
    done.set()
    while obstacle_to(is_fork, is_lazy=False, shares_connections=False):
        pass
    run()
""")
    assert shown.text == "the thread 'fetch_0' runs in the kernel\nTrue\n"


def test_a_thread_does_not_fork_while_a_cell_runs(kernel):
    shown = kernel.run("""
found = []
look = lambda: found.append(obstacle_to(abs, is_lazy=False, shares_connections=False))
beside = threading.Thread(target=look)
beside.start()
beside.join()
print(*found)
""")
    assert shown.text == "another thread runs your code\n"


def test_a_cache_with_a_scratch_folder_counts_once_it_is_filled(kernel):
    shown = kernel.run("""
scratch = functools.cache(lambda: tempfile.mkdtemp(dir="."))
obstacle(lambda: scratch())
scratch()
obstacle(lambda: scratch())
""")
    assert shown.text == "none\n<lambda> keeps the result of an earlier call\n"


def test_a_cached_map_does_not_repeat_the_effect_of_a_memoized_function(own_kernel):
    shown = own_kernel.run("""
pathlib.Path("units.py").write_text(
    "import functools\\nFACTORS = []\\nload = functools.cache(lambda: FACTORS.append(6))\\n"
    "def convert(x):\\n    load()\\n    return x * sum(FACTORS)"
)
importlib.invalidate_caches()
import units
units.convert(1)
with warnings.catch_warnings(action="ignore"):
    print(parallelz.map(units.convert, [1, 2], n=1, cache="cache", progress=False))
""")
    assert "because <lambda> keeps the result of an earlier call" in shown.text
    assert shown.text.endswith("[6, 12]\n")


def test_a_locked_file_counts_only_for_an_imap(kernel):
    shown = kernel.run("""
with open("locked", "w") as file:
    fcntl.flock(file, fcntl.LOCK_EX)
    obstacle()
    obstacle(is_lazy=True)
""")
    assert shown.text == "none\nthe kernel has locked a file\n"


def test_the_files_that_kept_workers_need_locked_do_not_count(own_kernel):
    shown = own_kernel.run("""
sizes = parallelz.imap(len, [bytes(2**23)] * 2, n=1, context="spawn", progress=False)
next(sizes)
obstacle(is_lazy=True)
print(*sizes)
obstacle(is_lazy=True)
""")
    assert shown.text == f"none\n{2**23}\nnone\n"


def test_a_script_that_is_being_written_counts_only_for_an_imap(kernel):
    shown = kernel.run("""
for name, mode in ("tool.sh", "w"), ("tool.sh", "r"), ("rows.csv", "w"), ("out", "w"):
    with open(name, mode):
        obstacle(is_lazy=True)
with open("tool.sh", "w"):
    obstacle()
""")
    reason = "the kernel is writing the script 'tool.sh'"
    assert shown.text.splitlines() == [reason, "none", "none", "none", "none"]


def test_a_figure_counts_while_it_is_open(kernel):
    pytest.importorskip("matplotlib")
    shown = kernel.run("""
import matplotlib.pyplot as plt
plt.figure()
obstacle()
plt.close()
obstacle()
""")
    assert shown.text == "a figure of pyplot is open\nnone\n"


def test_the_input_of_a_subprocess_counts_only_for_an_imap(kernel):
    shown = kernel.run("""
with subprocess.Popen(["cat"], stdin=subprocess.PIPE):
    obstacle()
    obstacle(is_lazy=True)
""")
    assert shown.text == "none\nthe kernel has a pipe to a subprocess\n"


def test_a_socket_counts_although_c_code_has_left_it_inheritable(kernel):
    shown = kernel.run("""
with socket.socket(type=socket.SOCK_DGRAM) as opened:
    opened.set_inheritable(True)
    obstacle()
""")
    assert shown.text == "the kernel has an open connection\n"


def test_the_connection_to_a_fake_journal_of_systemd_does_not_count(kernel):
    shown = kernel.run("""
from unittest import mock
code = "import socket; s = socket.socket(socket.AF_UNIX); s.bind('log'); s.listen()"
code += "; print(flush=True); s.accept()[0].recv(1)"
with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE) as journal:
    journal.stdout.readline()
    with socket.socket(socket.AF_UNIX) as log:
        log.connect("log")
        obstacle()
        with mock.patch("parallelz.system.unsharing.kernel._JOURNAL", "log"):
            obstacle()
""")
    assert shown.text == "the kernel has an open connection\nnone\n"


def test_a_compiled_library_of_the_user_counts_if_it_has_a_random_state(kernel):
    shown = kernel.run("""
from unittest import mock
from parallelz.parallel_map.kernel import guesses
for name, symbol in [("plain.so", b"sqrt"), ("noisy.so", b"srand")]:
    fake = pathlib.Path(name).resolve()
    fake.write_bytes(b"\\0%s\\0" % symbol)
    with mock.patch.object(guesses, "loaded_libraries", lambda: [str(fake)]):
        obstacle()
""")
    assert shown.text == "none\nnoisy.so may have a random generator of its own\n"


def test_each_change_to_new_processes_is_told_in_one_line_that_is_no_warning(own_kernel):
    cell = """
with warnings.catch_warnings(action="error"):
    run()
    with thread():
        run()
        run()
"""
    notice = (
        "Workers are new processes now, because the thread 'poller' runs in the kernel."
        " They get only common settings of libraries; see docs/code_and_modules.md."
    )
    for _ in range(2):
        assert own_kernel.run(cell).text.splitlines() == ["True", notice, "False", "False"]

    shown = own_kernel.run("""
lock = threading.Lock()
with thread():
    [error] = parallelz.map(lambda _: lock.locked(), [0], n=1, return_exceptions=True)
    print(*error.__notes__)
    print(parallelz.map(lambda _: lock.locked(), [0], progress=False, context="script"))
""")
    assert "because the thread 'poller' runs in the kernel. If tasks do not" in shown.text
    assert shown.text.endswith("[False]\n")
