"""What all tests share: options, and the check that nothing is left behind."""

from __future__ import annotations

import contextlib
import gc
import importlib.util
import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Generator, Iterator
from pathlib import Path

import helpers_selection as selection
import psutil
import pytest
from helpers_postgres import PostgresServer, find_programs, running_server
from helpers_process_fixtures import ProcessModule
from helpers_processes import words_of
from helpers_skips import NOTES_VARIABLE, SkipCheck
from hypothesis import HealthCheck, Phase
from hypothesis import settings as hypothesis_settings

from parallelz import settings
from parallelz.parallel_map import fallback_notice
from parallelz.parallel_map.bare.choice import SWITCH_VARIABLE
from parallelz.serialize.modules import program_settings
from parallelz.system.imports import hook, snapshots
from parallelz.system.machine.cores import THREAD_VARIABLES
from parallelz.system.processes.forks import FORKS_SAFELY, library_with_threads
from parallelz.system.processes.process_signals import HANG_UP
from parallelz.worker import libraries

if sys.platform != "win32":
    import resource


SETTLE_TIMEOUT_S = 5.0
USUAL_OPEN_FILES_MAX = 1024
SHORT_ROOT = "/tmp" if sys.platform == "darwin" else None  # its TMPDIR is too long for sockets

# Many containers forbid to store compiled modules. Then each of the hundreds of processes that
# the tests start would compile them again, which takes most of its time.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# Containers and CI often set these, but users rarely do. They would hide lost output, and the
# trouble that threads of libraries cause in forks. A test that is about one of them sets it.
for _variable in ("PYTHONUNBUFFERED", *THREAD_VARIABLES):
    os.environ.pop(_variable, None)

# Otherwise the threads of OpenBLAS spin for 0.1 s in each process that imports numpy.
os.environ.setdefault("OPENBLAS_THREAD_TIMEOUT", "4")

# `make coverage` replaces `os._exit` with a closure, which tests must still send by its name.
if os._exit.__name__ != "_exit":
    os._exit.__module__, os._exit.__qualname__, os._exit.__name__ = "os", "_exit", "_exit"

# No example has a time limit: a slow disk or a busy machine is not what is tested.
_steady = hypothesis_settings(
    deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True
)
hypothesis_settings.register_profile("quick", _steady, max_examples=10)
hypothesis_settings.register_profile("default", _steady, max_examples=25)
hypothesis_settings.register_profile("extended", _steady, max_examples=40)
hypothesis_settings.register_profile("random", _steady, max_examples=150, derandomize=False)
hypothesis_settings.register_profile(
    "no-shrinking",
    hypothesis_settings.get_profile("extended"),
    phases=[Phase.explicit, Phase.generate],
)
hypothesis_settings.load_profile("default")


def _limit_open_files() -> None:
    if sys.platform == "win32":
        return
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(USUAL_OPEN_FILES_MAX, hard), hard))


_limit_open_files()  # also for the fixtures of modules and sessions


@pytest.fixture(autouse=True)
def usual_open_files() -> Iterator[None]:
    """Give tests and their processes the limit that most logins have; a test may raise it."""
    yield
    _limit_open_files()


@pytest.fixture(autouse=True)
def own_joblib_backends() -> Iterator[None]:
    """Keep a view that a test registers with joblib from later tests, which find it closed."""
    with pytest.MonkeyPatch.context() as patch:
        if parallel := sys.modules.get("joblib.parallel"):
            patch.setattr(parallel, "BACKENDS", dict(parallel.BACKENDS))
        yield


@pytest.fixture(autouse=True)
def no_gc_callback_of_hypothesis() -> None:
    """Remove the callback with which Hypothesis times the garbage collector, for its deadlines.

    It stays after the first property, and runs at any moment. So it would swallow what a test's
    signal handler raises, and tests that count calls or lines would count it, too.
    """
    for callback in [*gc.callbacks]:
        if (getattr(callback, "__module__", None) or "").startswith("hypothesis."):
            gc.callbacks.remove(callback)


@pytest.fixture(scope="session", autouse=True)
def no_libraries_of_other_tests() -> Iterator[None]:
    """Keep the libraries that earlier tests have imported from changing how a map runs.

    Otherwise each cluster of this process would preload all of them, and some map would tell
    of their threads. Which tests come earlier in a process differs from run to run.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(libraries, "LIBRARIES", ())
        patch.setattr(fallback_notice, "write_news", lambda _: None)
        yield


@pytest.fixture(scope="session", autouse=True)
def own_temporary_directory() -> Iterator[None]:
    """Give the tests directories of their own, so that only their leavings are found there."""
    with contextlib.ExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        directory = tempfile.TemporaryDirectory(
            prefix="pz-",
            dir=SHORT_ROOT,
            ignore_cleanup_errors=sys.platform == "win32",  # which keeps files that are open
        )
        own = stack.enter_context(directory)
        patch.setenv("TMPDIR", own)
        patch.setattr(tempfile, "tempdir", own)
        root = settings.shared_memory_root()
        if sys.platform == "linux" and root.is_dir():
            shared = stack.enter_context(_shared_memory_of_this_run(root))
            patch.setenv(settings.SHARED_MEMORY_DIR_VARIABLE, shared)
        yield


@pytest.fixture(scope="session", autouse=True)
def usual_signals() -> Iterator[None]:
    """Let tests, and what they start, be ended as from a terminal.

    A script's shell has what it starts by ``&`` ignore SIGINT, and nohup has it ignore SIGHUP.
    Both are inherited.
    """
    usual = {signal.SIGINT: signal.default_int_handler, HANG_UP: signal.SIG_DFL}
    before = {number: signal.signal(number, handler) for number, handler in usual.items()}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.fixture(scope="session", autouse=True)
def event_loop_for_jupyter() -> None:
    """Give Jupyter's clients a loop that can watch sockets, unlike the default of Windows."""
    if sys.platform == "win32":
        from jupyter_core.utils import ensure_event_loop

        ensure_event_loop(prefer_selector_loop=True)


@contextlib.contextmanager
def _shared_memory_of_this_run(root: Path) -> Iterator[str]:
    """Make a directory, and remove those of runs that were killed, which could not do so."""
    for left in root.glob("pz-*-*"):
        pid = left.name.split("-")[1]
        if pid.isdecimal() and not psutil.pid_exists(int(pid)):
            shutil.rmtree(left, ignore_errors=True)  # another run may be at it as well
    with tempfile.TemporaryDirectory(prefix=f"pz-{os.getpid()}-", dir=root) as own:
        yield own


@pytest.fixture(scope="session")
def postgres_server(own_temporary_directory: None) -> Iterator[PostgresServer]:
    """Start a PostgreSQL server; where none is installed, tests are skipped or must fail."""
    programs = find_programs()
    if programs is None or importlib.util.find_spec("psycopg") is None:
        missing = "psycopg" if programs is not None else "a PostgreSQL server"
        if os.environ.get("PARALLELZ_REQUIRE_SERVICES"):
            pytest.fail(f"{missing} is not installed, and PARALLELZ_REQUIRE_SERVICES is set")
        pytest.skip(f"{missing} is not installed")
    with running_server(programs) as server:
        yield server


@pytest.fixture
def notices_are_warnings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep clients from logging a notice because the test is slow to wait for its result."""
    monkeypatch.setattr("parallelz.client.wire.pump.NOTICE_DELAY_S", 600.0)


class EarlyFailures:
    """Names a failure at once, because the full report may come many minutes later."""

    def __init__(self, config: pytest.Config) -> None:
        self._plugins = config.pluginmanager

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        terminal = self._plugins.get_plugin("terminalreporter")
        if report.failed and terminal is not None:
            lines = report.longreprtext.splitlines()
            errors = [line for line in lines if line.startswith("E ")] or lines[-1:]
            terminal.write("\n".join(["", f"failed: {report.nodeid}", *errors[:5], ""]))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--all",
        action="store_true",
        help="run every test, also of services and long variants",
    )
    parser.addoption(
        "--needing",
        metavar="A|B",
        help="run only the tests that need one of these libraries",
    )
    parser.addoption(
        "--rewrite", action="store_true", help="rewrite tests/scheduler/scenarios/*.txt"
    )


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    config.option.markexpr = config.option.markexpr or selection.default_expression(config)
    if not config.getoption("--hypothesis-profile"):
        if config.getoption("--all"):
            hypothesis_settings.load_profile("extended")
        elif config.option.markexpr == "quick":
            hypothesis_settings.load_profile("quick")
    if config.getoption("numprocesses", None) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(EarlyFailures(config))
    notes = os.environ.pop(NOTES_VARIABLE, None)  # a pytest that this one starts notes nothing
    if notes and not config.option.collectonly:
        config.pluginmanager.register(SkipCheck(Path(notes)))
    if SHORT_ROOT and config.option.basetemp is None:  # `tmp_path` must be short for sockets
        directory = tempfile.TemporaryDirectory(dir=SHORT_ROOT, ignore_cleanup_errors=True)
        config.option.basetemp = directory.name
        config.add_cleanup(directory.cleanup)


def _skip_if_for_another_system(item: pytest.Item) -> None:
    systems = {
        "linux": ("Linux", sys.platform == "linux"),
        "posix": ("Linux or macOS", sys.platform != "win32"),
    }
    for marker in item.iter_markers():
        if marker.name in systems:
            needed, is_here = systems[marker.name]
            if "reason" not in marker.kwargs:
                raise pytest.UsageError(f"{item.nodeid}: give {marker.name} a reason=")
            if not is_here:
                item.add_marker(pytest.mark.skip(f"needs {needed}: {marker.kwargs['reason']}"))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if config.option.markexpr == "quick" and selection.has_no_quick_test(collection_path):
        return True
    return None


def pytest_pycollect_makemodule(
    module_path: Path, parent: pytest.Collector
) -> pytest.Module | None:
    """Give a real cluster to the tests below each folder that is named `process`."""
    if "process" in module_path.relative_to(Path(__file__).parent).parts:
        return ProcessModule.from_parent(parent, path=module_path)
    return None


def pytest_itemcollected(item: pytest.Item) -> None:
    selection.add_markers(item)


@pytest.hookimpl(trylast=True)  # after `-m` has deselected tests
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Begin with the files that take long, so that quick ones fill the gap at the end."""
    if libraries := config.getoption("--needing"):
        others = {item for item in items if not selection.is_needing(item, libraries)}
        config.hook.pytest_deselected(items=[*others])
        items[:] = [item for item in items if item not in others]
    for item in items:
        _skip_if_for_another_system(item)
    long = ("process", "service", "slow")
    counts = Counter(item.path for item in items if any(map(item.get_closest_marker, long)))
    items.sort(key=lambda item: -counts[item.path])


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Spare the garbage collector the tests themselves and what they import: all that stays."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()
        gc.freeze()


@pytest.fixture(scope="module", autouse=True)
def small_heap() -> Iterator[None]:
    """Spare later collections what a module has imported: each would take 0.2 s otherwise."""
    yield
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="module", autouse=True)
def no_files_of_other_tests(request: pytest.FixtureRequest) -> Iterator[None]:
    """Hide the other files of tests and their folders, as if only this file were collected.

    A client takes them for its user's modules. It would inspect hundreds of files, and search a
    hundred folders for what they import, which takes longer than most tests.
    """
    needed = {selection.TESTS, selection.TESTS / "support", request.path.parent}
    folders = {*map(Path, sys.path)} - needed
    hidden = {each for each in folders if each.is_relative_to(selection.TESTS)}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "path", [each for each in sys.path if Path(each) not in hidden])
        for name in [*sys.modules]:
            if name.startswith("test_") and name != request.module.__name__:
                patch.delitem(sys.modules, name)
        yield


@pytest.fixture(scope="module", autouse=True)
def no_changes_of_other_tests() -> None:
    """Keep maps from shipping, or warning of, what earlier files have changed in helpers."""
    found = snapshots.current()
    changes = snapshots.changes_in(found.values(), snapshots.altered_ids(found.values()))
    for name in {each.module for each in changes if not each.is_by_import}:
        found[name].discard()
        hook._take_snapshot(name, sys.modules[name], found[name].before)


def _left(test: pytest.Item) -> set[object]:
    """Return what a test could leave behind: process ids, threads and paths.

    It is asked twice for each test, so it must take microseconds.
    """
    # pyzmq has one thread for life that frees the buffers of sends without copies.
    # anyio's pool keeps its idle threads for 10 s, even after their event loop has ended.
    # The event loop of maps on threads lasts as long as the process.
    of_libraries = ("GarbageCollectorThread", "WorkerThread", "LoopThread")
    threads = (t for t in threading.enumerate() if type(t).__name__ not in of_libraries)
    directories = (settings.shared_memory_root(), tempfile.gettempdir())
    return {*_descendants(test), *threads, *itertools.chain(*map(_parallelz_in, directories))}


def _descendants(test: pytest.Item) -> list[int]:
    if sys.platform == "linux":
        return _children_by_proc("self")
    if not test.get_closest_marker("process"):
        return []  # other systems would have to list all their processes
    return [child.pid for child in psutil.Process().children(recursive=True)]


def _children_by_proc(pid: int | str) -> list[int]:
    """Return all descendants; a hundred times faster than to look at every process."""
    found: list[int] = []
    with contextlib.suppress(OSError):  # it has ended meanwhile
        for thread in os.listdir(f"/proc/{pid}/task"):
            with open(f"/proc/{pid}/task/{thread}/children", "rb") as file:
                for child in map(int, file.read().split()):
                    found += [child, *_children_by_proc(child)]
    return found


def _parallelz_in(directory: str | Path) -> list[str]:
    with contextlib.suppress(FileNotFoundError):
        names = os.listdir(directory)
        if sys.platform == "win32":  # the file of a host's slots is here, and is meant to stay
            names = [name for name in names if not name.startswith("parallelz-slots-")]
        return [f"{directory}/{name}" for name in names if name.startswith("parallelz-")]
    return []


def _description(left: object, before: set[object]) -> str | None:
    """Return what was left, or None if it is a process that has ended.

    Since Python 3.14, locks of multiprocessing, such as that of tqdm's progress bars, need a
    tracker. It ends with the process that has started it.
    """
    if not isinstance(left, int):
        return str(left)
    with contextlib.suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # while it exits
        process = psutil.Process(left)
        command = " ".join(words_of(process))
        if "recorder_process" in command and process.ppid() in before:
            return None  # the controller of a shared cluster starts it for the first record
        if "chrom" in command and " --type=" in command and process.ppid() in before:
            return None  # a shared browser starts processes for its tabs
        if process.status() != psutil.STATUS_ZOMBIE and "resource_tracker" not in command:
            return command
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a test that needs forks in a new pytest, if earlier tests have left threads here."""
    if not (pyfuncitem.get_closest_marker("forks") and library_with_threads()):
        return None
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-n0",
        "-pno:cacheprovider",
        "--all",
        pyfuncitem.nodeid,
    ]
    done = subprocess.run(
        command, cwd=pyfuncitem.config.rootpath, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    if skipped := re.search(r"^SKIPPED \[1\] \S+ (.*)", done.stdout, re.MULTILINE):
        pytest.skip(skipped[1])
    return True


@pytest.fixture(params=["bare", "cluster"] if FORKS_SAFELY else ["cluster"])
def back_end(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Run a test of forked maps both ways: on bare forks, and on a forked cluster."""
    monkeypatch.setenv(SWITCH_VARIABLE, "1" if request.param == "cluster" else "")
    return request.param


@pytest.fixture
def no_cluster(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Fail a test of bare forks if one of its maps has taken a cluster instead."""
    caplog.set_level("DEBUG", "parallelz.parallel_map")
    yield
    messages = [each.getMessage() for each in caplog.get_records("call")]
    assert not [each for each in messages if "runs on a cluster" in each]


@pytest.fixture(autouse=True)
def nothing_is_left(request: pytest.FixtureRequest) -> Iterator[None]:
    """After each test: no process, thread, shared memory or directory that was not there."""
    test = request.node
    before = _left(test)
    yield
    if kept := sys.modules.get("parallelz.parallel_map.cluster.providers.kept_cluster"):
        kept.keeper.stop()
        kept.keeper.disown()  # so that each test is like a new script
    if notice := sys.modules.get("parallelz.parallel_map.start_notice"):
        notice.start_notice.reset()
    if progress := sys.modules.get("parallelz.display.progress"):
        progress.recent_bars.clear()
    deadline_s = time.monotonic() + SETTLE_TIMEOUT_S
    while left := list(
        filter(None, (_description(each, before) for each in _left(test) - before))
    ):
        if time.monotonic() > deadline_s:
            pytest.fail(f"left behind: {left}")
        gc.collect()
        threading.Event().wait(0.02)  # processes take a moment to be gone for good


@pytest.fixture(autouse=True, scope="session")
def reporting_stays_here() -> Iterator[None]:
    """Keep pytest's filters of warnings and log handlers, which are for this process, here."""
    with pytest.MonkeyPatch.context() as patch:
        for name in program_settings.REPORTING:
            setting = program_settings._SETTINGS[name]
            unset = setting._replace(read=lambda _, usual=setting.usual: usual)
            patch.setitem(program_settings._SETTINGS, name, unset)
        yield
