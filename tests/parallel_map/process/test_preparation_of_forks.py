"""What the forks of a script get anew, and what the script is told if it gets no forks."""

import logging
import random
import subprocess
import sys
from types import ModuleType

import pytest

import parallelz
from parallelz.seeds import library_generators

pytestmark = [pytest.mark.process, pytest.mark.linux(reason="only Linux forks the program")]

QUIET = {"n": 1, "progress": False}
TIMEOUT_S = 60


def run(script):
    command = [sys.executable, "-c", f"import parallelz\n{script}"]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=TIMEOUT_S, check=True
    )


@pytest.mark.forks
def test_a_log_handler_of_the_user_gets_the_records(back_end, monkeypatch):
    messages = []

    class Collecting(logging.Handler):
        def emit(self, record):
            messages.append(record.getMessage())

    monkeypatch.setattr(logging.getLogger("survey"), "handlers", [Collecting()])
    parallelz.map(lambda k: logging.getLogger("survey").warning("site %d", k), [1, 2], **QUIET)
    assert messages == ["site 1", "site 2"]


@pytest.mark.forks
def test_each_fork_seeds_the_unseeded_generators_of_libraries(back_end, monkeypatch):
    numpy = pytest.importorskip("numpy")
    library = ModuleType("fake_library")
    library.plain, library.legacy = random.Random(), numpy.random.RandomState()
    library.unseeded, library.seeded = numpy.random.default_rng(), numpy.random.default_rng(0)
    monkeypatch.setitem(sys.modules, library.__name__, library)
    library_generators._among_modules.cache_clear()

    def draw(_):
        names = ("plain", "legacy", "unseeded", "seeded")
        return [getattr(sys.modules["fake_library"], name).random() for name in names]

    [first], [second] = (parallelz.map(draw, [0], **QUIET) for _ in range(2))
    assert [a == b for a, b in zip(first, second, strict=True)] == [False, False, False, True]


def test_a_fork_that_dies_inside_tqdm_leaves_the_lock_of_the_program_free():
    pytest.importorskip("tqdm")
    done = run("""
import os, tqdm
lock = tqdm.tqdm.get_lock()
def crash(_):
    tqdm.tqdm.get_lock().acquire()
    os._exit(1)
parallelz.map(crash, [0], progress=False, return_exceptions=True)
print(lock.mp_lock.acquire(False))
""")
    assert done.stdout == "True\n"


@pytest.mark.parametrize(
    ("cause", "reason"),
    [
        (
            "import polars; polars.DataFrame({'a': [2, 1]}).lazy().sort('a').collect()",
            "polars runs threads",
        ),
        (
            "import multiprocessing, sys, types; multiprocessing.set_start_method('spawn')\n"
            "sys.modules['marimo'] = fake = types.ModuleType('marimo')\n"
            "fake.running_in_notebook = lambda: True",
            "parallelz does not fork marimo's kernel",
        ),
    ],
    ids=["polars", "fake_marimo"],
)
def test_a_script_is_told_once_that_it_gets_new_processes(cause, reason):
    if "polars" in cause:
        pytest.importorskip("polars")
    done = run(f"""
{cause}
for context in ("spawn", None, None):
    parallelz.map(abs, [1], n=1, progress=False, context=context)
    print("mapped", file=__import__("sys").stderr)
""")
    notice = (
        f"Workers are new processes, because {reason}."
        " They get only common settings of libraries; see docs/code_and_modules.md."
    )
    assert done.stderr.splitlines() == ["mapped", notice, "mapped", "mapped"]
