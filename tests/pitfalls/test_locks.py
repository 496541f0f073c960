"""A lock gets a warning if it guards a limit or a count, but not if it only protects code."""

import sys
import textwrap
from types import ModuleType

import pytest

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


@pytest.mark.parametrize("body", HARMLESS + SHARED)
def test_only_limits_and_counts_get_a_warning(body, monkeypatch):
    script = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", script)
    exec(HEAD + textwrap.indent(body, "    "), vars(script))
    assert len([*check_locks(script.f)]) == (body in SHARED)
