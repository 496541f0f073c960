"""An item of `imap` may be part of its function's data; a task gets one copy of both.

Each script runs as ``__main__``, because only there do tasks get global variables.
"""

import subprocess
import sys

import pytest
from helpers_variants import NEEDS_FORKS

pytestmark = [pytest.mark.process, *NEEDS_FORKS]

START = """
import functools, logging, parallelz
logging.basicConfig()
logging.getLogger("parallelz.parallel_map").setLevel("DEBUG")
imap = functools.partial(parallelz.imap, n=1, progress=False)

class Node:  # hashed by identity, so a lone copy is in no graph
    def __init__(self, number):
        self.number, self.marks = number, []

def new_graph():
    nodes = [*map(Node, range(12))]
    return {node: nodes[: node.number] for node in nodes}

def check(found, expected):
    assert (found := [*found]) == [*expected], found
"""

SCRIPTS = {
    "nodes of a global graph": """
GRAPH = new_graph()
def degree(node):
    return len(GRAPH[node])
def first_degree(job):
    return degree(job["nodes"][0])
for options in ({}, {"n": 2}, {"chunksize": 5}, {"cache": "cache"}, {"cache": "cache"}):
    check(imap(degree, (node for node in GRAPH), **options), range(12))
    check(imap(first_degree, ({"nodes": [node]} for node in GRAPH), **options), range(12))
""",
    "nodes of a partial and of a method": """
def degree(graph, node):
    return len(graph[node])
class Network:
    def __init__(self, graph):
        self.graph = graph
    def degree(self, node):
        return len(self.graph[node])
def main():
    graph = new_graph()
    for f in functools.partial(degree, graph), Network(graph).degree:
        for chunksize in (None, 5):
            check(imap(f, (node for node in graph), chunksize=chunksize), range(12))
main()
""",
    "nodes of a closure": """
import sqlite3, threading
def main():
    graph, lock, db = new_graph(), threading.Lock(), sqlite3.connect(":memory:")
    def degree(node):
        return len(graph.get(node, ()))
    def guarded(node):
        with lock:
            return degree(node) + db.execute("SELECT 0").fetchone()[0]
    for f in degree, guarded:
        check(imap(f, (node for node in graph)), range(12))
main()
""",
    "a list that grows by nodes": """
GRAPH = new_graph()
def degree(node):
    return -1 if node is None else len(GRAPH[node])
for root_count in (1, 3):
    todo, rest, found = [None] * root_count, [*GRAPH], []
    for result in imap(degree, iter(todo) if root_count == 1 else todo):
        found.append(result)
        todo += [rest.pop(0)] if rest else []
    check(found, [-1] * root_count + [*range(12)])
""",
    "later tasks get their globals back": """
GRAPH = new_graph()
FIRST = next(iter(GRAPH))
def mark(node):
    if node is not None:
        node.marks.append("seen")
    return sum(len(each.marks) for each in GRAPH), FIRST in GRAPH, id(GRAPH)
items = (each for node in GRAPH for each in (node, None))
found = [*imap(mark, items)]
check((each[:2] for each in found), [(1, True), (0, True)] * 12)
check((each[2] for each in found[1::2]), [id(GRAPH)] * 12)
""",
    "items have the edits so far": """
STATE = {"step": 0, "unit": 10}
def measure(state):
    return state["step"] * STATE["unit"]
def advance(step):
    STATE["step"] = step
    return STATE
class Steps:
    def __init__(self):
        self.steps = iter(range(12))
    def __iter__(self):
        return self
    def __next__(self):
        return advance(next(self.steps))
for items in Steps(), map(advance, range(12)), (advance(k) for k in range(12)):
    check(imap(measure, items), range(0, 120, 10))
""",
    "items have the edits of the loop": """
ROWS = [[0] for _ in range(40)]
def depth(row):
    return row[0] + len(ROWS)
for k, result in enumerate(imap(depth, (row for row in ROWS))):
    assert result == 40 + k // 10, (k, result)
    if k < 30:
        ROWS[k + 10][0] = ROWS[k][0] + 1
""",
    "a task's edit of its item reaches no other task, nor the cache": """
BASE = {"layers": [8], "width": 2}
def plan(k):
    return {"layers": BASE["layers"], "extra": k}
def size(job):
    job["layers"].append(job["extra"])
    return BASE["width"] * sum(job["layers"])
for _ in range(2):
    check(imap(size, map(plan, range(9)), cache="cache"), range(16, 34, 2))
""",
}


@pytest.mark.parametrize("name", SCRIPTS)
def test_tasks_see_what_a_loop_would(name, tmp_path):
    (tmp_path / "script.py").write_text(START + SCRIPTS[name])
    command = [sys.executable, "script.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "runs on bare forks" in done.stderr
    assert "runs on a cluster" not in done.stderr
