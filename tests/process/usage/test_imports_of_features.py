"""A program imports only the features that it uses, whenever it first uses them."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

UNUSED = (
    "parallelz.cache",
    "parallelz.client.actors",
    "parallelz.client.cache",
    "parallelz.client.executors",
    "parallelz.client.performance",
    "parallelz.client.saved",
    "parallelz.client.sidecars",
    "parallelz.scheduler",
    "parallelz.dashboard",
    "parallelz.sidecars",
    "parallelz.store",
    "IPython",
    "asyncio",
    "sqlite3",
    # Other systems need these two for their sockets and their memory.
    *(("psutil", "zmq") if sys.platform == "linux" else ()),
)

MAPS = {
    "Cluster": "with parallelz.Cluster(n=1) as rc: rc.view().map_sync(lambda x: x, [1])",
    "Pool": "with parallelz.Pool(1) as pool: pool.map(lambda x: x, [1])",
    "map": "parallelz.map(lambda x: x, [1])",
}

LATE_USES = """
import atexit, os, threading
import parallelz

rc = parallelz.Cluster(n=1).start_and_connect_sync()
lv = rc.load_balanced_view()
os.chdir(os.sep)
thread = threading.Thread(target=lambda: print(next(lv.imap(abs, [-1]))))
thread.start()
thread.join()
atexit.register(lambda: print(lv.executor.submit(abs, -2).result(), len(rc.hub_history())))
"""


def run(script, tmp_path, monkeypatch):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.parametrize("front", MAPS)
def test_a_plain_map_imports_no_other_feature(front, tmp_path, monkeypatch):
    script = f"import sys, parallelz\n{MAPS[front]}\nprint(*sys.modules)"
    assert set(run(script, tmp_path, monkeypatch)).isdisjoint(UNUSED)


def test_a_first_use_works_in_a_thread_after_chdir_and_at_exit(tmp_path, monkeypatch):
    assert run(LATE_USES, tmp_path, monkeypatch) == ["1", "2", "2"]


INTERRUPTED_IMPORT = """
import sys, parallelz

class CtrlC:
    def find_spec(self, name, *_):
        if name == "datetime":
            sys.meta_path.remove(self)
            raise KeyboardInterrupt

sys.meta_path.insert(0, CtrlC())
try:
    parallelz.Client
except KeyboardInterrupt:
    print(parallelz.Client.__name__)
"""


def test_ctrl_c_during_the_first_use_is_raised_and_crashes_nothing(tmp_path, monkeypatch):
    assert run(INTERRUPTED_IMPORT, tmp_path, monkeypatch) == ["Client"]


# -- what the first map of a program costs ---------------------------------------------

on_bare_forks = pytest.mark.linux(reason="only Linux forks the program")

TASKS = """
import os, signal, sys, time, parallelz

def fit(x):
    return {"x": x, "y": x * x}

def invert(x):
    print(x, file=sys.stderr)
    return 1 / x

def press_ctrl_c(x):
    os.kill(os.getppid(), signal.SIGINT)
    time.sleep(60)

def show(kind, call):
    try:
        call()
    except kind as error:
        sys.excepthook(type(error), error, error.__traceback__)
    else:
        sys.exit("no error")

signal.signal(signal.SIGINT, signal.default_int_handler)
items = [*range(8)]
"""

# Each program, and how many modules of parallelz it may import. Each costs about a millisecond.
WITHOUT_CLUSTER = {
    "map": ("parallelz.map(fit, items, n=2)", 300),
    "bad item": ("parallelz.map(invert, items, n=2, return_exceptions=True)", 305),
    "imap": ("[*parallelz.imap(fit, items, n=2)]", 305),
    "error": ("show(ZeroDivisionError, lambda: parallelz.map(invert, items, n=2))", 315),
    "lazy error": ("show(ZeroDivisionError, lambda: [*parallelz.imap(invert, items)])", 320),
    "crash": ("show(parallelz.EngineError, lambda: parallelz.map(os._exit, [3]))", 315),
    "Ctrl-C": ("show(KeyboardInterrupt, lambda: parallelz.map(press_ctrl_c, [1]))", 315),
    "threads": (
        "show(ZeroDivisionError, lambda: parallelz.map(invert, items, context='threads'))",
        240,
    ),
}
WITH_CLUSTER = {
    "using": ("with parallelz.using(n=2): parallelz.map(fit, items)", 447),
    "Pool": ("with parallelz.Pool(2) as pool: pool.map(fit, items)", 407),
    "Cluster": (
        "with parallelz.Cluster(n=2) as rc: rc.load_balanced_view().map_sync(fit, items)",
        381,
    ),
}
OF_CLUSTERS = ("msgspec", "parallelz.transport", "parallelz.protocol.messages")


def modules_after(program, tmp_path, monkeypatch):
    """Return all modules that a program has imported, and the number of ours."""
    names = run(f"{TASKS}{program}\nprint(*sys.modules)", tmp_path, monkeypatch)
    return set(names), sum(name.startswith("parallelz") for name in names)


@on_bare_forks
@pytest.mark.parametrize("form", WITHOUT_CLUSTER)
def test_a_map_without_a_cluster_imports_none(form, tmp_path, monkeypatch):
    program, budget = WITHOUT_CLUSTER[form]
    names, count = modules_after(program, tmp_path, monkeypatch)
    assert names.intersection(OF_CLUSTERS) == set()
    assert count <= budget


CTRL_C_IN_CALLBACK = """
class Callback:  # Python ignores its errors, as it does those of importlib's own callbacks
    def __del__(self):
        signal.raise_signal(signal.SIGINT)

def press(event, arguments):
    if event == "import" and arguments[0] == {module!r}:
        Callback()

sys.addaudithook(press)
show(KeyboardInterrupt, lambda: parallelz.map(time.sleep, [10]))
"""


@on_bare_forks
@pytest.mark.parametrize("module", ["parallelz.display.progress", "tqdm.utils"])
def test_ctrl_c_is_not_lost_while_the_bar_is_imported(module, tmp_path, monkeypatch):
    run(TASKS + CTRL_C_IN_CALLBACK.format(module=module), tmp_path, monkeypatch)


@on_bare_forks
@pytest.mark.parametrize("form", WITH_CLUSTER)
def test_a_cluster_keeps_its_budget_of_modules(form, tmp_path, monkeypatch):
    program, budget = WITH_CLUSTER[form]
    assert modules_after(program, tmp_path, monkeypatch)[1] <= budget


@on_bare_forks
def test_a_whole_hit_imports_neither_a_cluster_nor_tqdm(tmp_path, monkeypatch):
    program = f"parallelz.map(fit, items, n=2, cache={str(tmp_path / 'cache')!r})"
    assert "tqdm" in modules_after(program, tmp_path, monkeypatch)[0]
    names, count = modules_after(program, tmp_path, monkeypatch)
    assert names.intersection((*OF_CLUSTERS, "tqdm")) == set()
    assert count <= 270


FIRST_HIT = """
import gc
gc.collect()
before = gc.get_stats()[2]["collections"]
assert parallelz.map(fit, items, cache={cache!r}, context={context!r})[3] == fit(3)
print(gc.get_stats()[2]["collections"] - before)
"""


@on_bare_forks
@pytest.mark.parametrize("context", [None, "threads"])
def test_a_first_hit_does_not_search_all_objects(context, tmp_path, monkeypatch):
    script = TASKS + FIRST_HIT.format(cache=str(tmp_path / "cache"), context=context)
    run(script, tmp_path, monkeypatch)
    assert run(script, tmp_path, monkeypatch) == ["0"]


IMPORTS_OF_WORKERS = """
import functools
program = os.getpid()

def note(event, arguments):
    if event == "import" and os.getpid() != program:
        with open(path, "a") as file:
            print(arguments[0], file=file)

def scaled(table, row):
    print(row, file=sys.stderr)
    return {"sum": table[0] + 1 / row["x"]}

path = os.path.join(os.environ["IPYTHONDIR"], "late")
sys.addaudithook(note)
rows = [{"x": 1}, {"x": 0}, {"x": 2}]
parallelz.map(functools.partial(scaled, [1]), rows, n=2, return_exceptions=True)
parallelz.map(functools.partial(max, [*range(400_000)], key=len), [[1], [2]], n=1)
parallelz.map(fit, items, n=2, chunksize=2, seed=1)
[*parallelz.imap(functools.partial(scaled, [1]), iter(rows), n=2, return_exceptions=True)]
parallelz.map(__import__, ["colorsys"], return_exceptions=True)
"""


@on_bare_forks
def test_bare_forks_import_nothing_of_ours(tmp_path, monkeypatch):
    run(TASKS + IMPORTS_OF_WORKERS, tmp_path, monkeypatch)
    late = (tmp_path / "late").read_text("utf-8").split()
    assert "colorsys" in late
    assert [name for name in late if name.startswith(("parallelz", "msgspec"))] == []


EARLY_START = """
at_starts = []

def note(event, _):
    if event in ("subprocess.Popen", "os.fork"):
        at_starts.append("parallelz.client.wire.connection" in sys.modules)

sys.addaudithook(note)
with parallelz.using(n=1):
    print(*parallelz.map(abs, [-7]), at_starts[0])
"""


def test_using_starts_its_processes_before_it_imports_the_client(tmp_path, monkeypatch):
    assert run(TASKS + EARLY_START, tmp_path, monkeypatch) == ["7", "False"]
