"""A lock gets a warning if it guards a file, limit or count, but not if it only prints."""

import sys
import textwrap
import warnings
from types import ModuleType

import pytest

from parallelz import CorrectnessWarning
from parallelz.pitfalls.function_walk import FunctionWalk
from parallelz.pitfalls.linter import check_open_files
from parallelz.pitfalls.program_objects import check_locks

HEAD = """
import collections, threading, time
from time import monotonic, sleep
lock, slots = threading.Lock(), threading.Semaphore(2)
done, table, cache, rows, seen, last = 0, None, {1: 1.5}, [], set(), {}
stats, hits, log = {"done": 0}, {"a": 0}, None

def count():
    global done
    done += 1

class Archive:
    def __init__(self):
        self.lock, self.size, self.index, self.times = threading.Lock(), 0, None, []
    def add(self, k):
        with self.lock:
            self.size += 1
    def look_up(self, k):
        with self.lock:
            if self.index is None:
                self.index = {}
    def note(self):
        self.times.append(monotonic())
    def ask(self, k):
        with self.lock:
            self.note()
archive = Archive()

def f(k):
    global done, table
"""

HARMLESS = [
    "with lock: print(k)",
    "sleep(1)\nwith lock: print(k, file=log)",
    "total = 0\nwith lock: total += log.read(k)",
    "with lock: table = table or time.sleep(1) or [1]",
    "with lock:\n    if k not in cache: cache[k] = 2.5\n    return cache[k]",
    "with lock: rows or rows.extend(range(9))",
    "archive.look_up(k)",
    "return archive.size",
]
SHARED = [
    "with slots: print(k)",
    "with lock: done += 1",
    "lock.acquire(); count(); lock.release()",
    "with lock: stats['done'] += 1\nreturn stats['done']",
    "with lock: hits[k] += 1",
    "with lock: rows.append(k)",
    "with lock: k in seen or seen.add(k)",
    "with lock: time.sleep(0.1)",
    "with lock:\n    sleep(last.get(k, 0) + 1 - monotonic())\n    last[k] = monotonic()",
    "archive.add(k)",
    "archive.ask(k)",
]


QUIET_LINES = [
    "with lock: print(k, flush=True)",
    "with lock: print(f'{time.time():.1f} {round(k)}', file=log)\nsave(k)",
    "with lock: sys.stdout.write(str(k))",
    "with lock: logger.success(os.path.basename(k))",
    "with lock: print(type(k).__name__); traceback.print_exc()",
    "with lock: os.path.exists(k) or os.makedirs(k, exist_ok=True)",
    "with lock: logging.getLogger('lab').info('%s', k)",
    "lock.acquire()\nprint(k)\nlock.release()\nsave(k)",
    "with lock, open(k) as file: text = file.read()\nsave(text)",
    "with lock: table = table or [1]",
    "archive.look_up(k)",
    "save(k)",
]
EFFECTS = [
    "with lock: zipped.writestr(k, 'data')",
    "with lock, open('all.csv', 'a') as file:\n    file.write(k)",
    "with lock: subprocess.run(['solver', 'input.txt'])",
    "lock.acquire()\ntry: save(k)\nfinally: lock.release()",
    "with archive.lock: save(k)",
    "with lock: hits[k] = hits.get(k, 0) + 1",
    "with lock: del cache[k]\nreturn cache[1]",
]


@pytest.fixture
def function_of(monkeypatch, tmp_path):
    def define(body, *, has_source=True, head=HEAD):
        script = ModuleType("__main__")
        monkeypatch.setitem(sys.modules, "__main__", script)
        source, path = head + textwrap.indent(body, "    "), tmp_path / "script.py"
        if has_source:
            path.write_text(source)
        with warnings.catch_warnings(action="ignore"):
            exec(compile(source, str(path), "exec"), vars(script))
        return script.f

    return define


@pytest.mark.parametrize("body", QUIET_LINES + EFFECTS)
def test_locked_lines_get_a_warning_unless_they_only_print_or_read(body, function_of):
    assert len([*check_locks(FunctionWalk(function_of(body)))]) == (body in EFFECTS)


@pytest.mark.parametrize(("line", "count"), [("print(k)", 0), ("zipped.writestr(k, '')", 1)])
def test_a_helper_is_judged_by_its_own_lines(line, count, function_of):
    head = HEAD.replace("def f(k):", f"def say(k): {line}\ndef f(k):")
    assert (
        len([*check_locks(FunctionWalk(function_of("with lock: say(k)", head=head)))]) == count
    )


def test_a_decorated_function_is_found_in_its_source(function_of):
    head = HEAD.replace("def f(k):", "@(lambda function: function)\ndef f(k):")
    assert [*check_locks(FunctionWalk(function_of("with lock: save(k)", head=head)))]


@pytest.mark.parametrize("action", ["always", "error"])
def test_reading_the_source_repeats_no_warning_of_the_compiler(action, function_of):
    function = function_of(f"with lock: save('\\d', {action!r})")
    with warnings.catch_warnings(record=True, action=action) as caught:
        assert [*check_locks(FunctionWalk(function))]
    assert not caught


def test_the_warning_says_how_to_silence_it(function_of):
    function = function_of("with lock: save(k)")
    with pytest.warns(CorrectnessWarning) as caught:
        check_open_files(FunctionWalk(function), None)
    advice = str(caught[0].message).rpartition("call ")[2]
    with warnings.catch_warnings(action="error"):
        exec(advice, {"warnings": warnings})
        check_open_files(FunctionWalk(function), None)


@pytest.mark.parametrize("body", HARMLESS + SHARED)
def test_without_source_only_limits_and_counts_get_a_warning(body, function_of):
    function = function_of(body, has_source=False)
    assert len([*check_locks(FunctionWalk(function))]) == (body in SHARED)
