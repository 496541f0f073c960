"""The templates of generated programs, and the marks and names by which others read them.

A program is a list of steps, and a step is a piece of source text. A place is an expression
that holds a value, such as ``Model.p``. Its home is the way in which that value reaches a task,
such as "class".
"""

from __future__ import annotations

import itertools
import re
from pathlib import Path
from typing import NamedTuple

import numpy as np

PRELUDE = Path(__file__).with_name("prelude.py").read_text("utf-8")

CELLS = "# -- each step is a cell of IPython --"
AGAIN = "# -- a new process, in the same folder --"
CONNECT = "rc = parallelz.Cluster(n=1).start_and_connect_sync(); view = rc.load_balanced_view()"

OWN_MODULES = ("lab", "other", "late")  # programs write these files themselves
IMPORT_OTHER = "pathlib.Path('other.py').write_text('from lab import u, conf'); import other"
LAB = """\
import numpy as np, pandas as pd, scipy.sparse as sparse
class Cell:
    p = 0.0
    def __init__(self, a, b): self.n, self.a, self.b = 0.0, a, b
    def version(self): return {0}
u, v, conf, cell = {1}, {2}, {{0: 0.0, 'a': {3}}}, Cell({4}, 0.0)
def get(): return u, cell, {0}
"""

PLACES = {  # by their homes
    "global": ["g0", "g1", "g2", "obj.a", "obj.b"],
    "class": ["Model.p", "Model.q"],
    "callee": ["peek()", "default()"],
    "module": ["lab.u", "lab.v", "lab.conf['a']", "lab.cell.a", "lab.Cell.p"],
    "imported": ["u", "cell"],
    "other": ["other.u", "other.conf"],
}
COPIED_HOMES = {"item", "partial", "method"}  # each task has its own copy of these
MODULE_HOMES = {"module", "imported", "other"}

# Counts of 8 bytes, which pass the thresholds at 2, 16, 64, 512, 1024 and 2048 KiB.
SMALL_SIZES = [3, 3, 3, 300, 3000]
SIZES = [*SMALL_SIZES, 9000, 70_000, 135_000, 135_000, 140_000, 270_000]

LEAVES = {  # with weights; the strings make a list or dict large at little cost
    "np.full({size}, {fill})": 8,
    "pd.DataFrame({{'a': np.full({size}, {fill})}})": 3,
    "pd.DataFrame({{'a': np.full({size}, {fill}), 'i': 1}})": 1,
    "(sparse.eye_array({size}, format='csr') * (1 + {fill}))": 1,
    "bytearray(8 * {size})": 1,
    "[{fill}, 'x' * 8 * {size}, 0.0]": 3,
    "{{0: {fill}, 'text': 'x' * 8 * {size}}}": 3,
    "([{fill}] * min({size}, 3000))": 1,
    "dict.fromkeys(range(min({size}, 3000)), {fill})": 1,
}

# In a list of templates, one that is repeated is chosen more often.
NESTS = [
    "[0.0, {}, {}]",
    "{{0: 0.0, 'a': {}, 'b': {}}}",
    "({}, {})",
    *["Box({}, {})"] * 2,
    "hold(({}, {}))",
    "functools.partial(first, {}, {})",
]
ITEMS = [
    *["0"] * 3,
    *["{0}"] * 2,
    "({0}, {1})",
    "Box({0}, {1})",
    "{{'a': {0}, 'b': {1}}}",
    "[{0}, {1}][x % 2]",
]

ROUTES = {  # how a map runs, with weights that are low for costly routes
    "forks": 5,
    "threads": 0.5,
    "threads+cache": 3,
    "cache": 1,
    "cache+imap": 0.5,
    "imap": 0.5,
    "retries": 0.5,
    "spawn": 0.2,
    "spawn+cache": 0.2,
    "using": 20,
    "using+cache": 10,
    "using+imap": 4,
    "view": 5,
    "view+cache": 2,
}
OPTIONS = {  # by the words of a route
    "threads": "context='threads'",
    "spawn": "context='spawn'",
    "cache": "cache='cache'",
    "retries": "retries=1",
}


class Form(NamedTuple):
    """A kind of function to map. All but the plain "task" carry two values, `a` and `b`."""

    carried: list[str]  # how the body spells those values
    definition: str
    function: str


FORMS = {  # each name is also the home of the carried values
    "task": Form([], "def {name}(x, item):\n{body}", "{name}"),
    "partial": Form(
        ["a", "b"],
        "def {name}(x, item, a, b):\n{body}",
        "functools.partial({name}, a={a}, b={b})",
    ),
    "method": Form(
        ["self.a", "self.b"],
        "class {name}(Box):\n  def run(self, x, item):\n{body}",
        "{name}({a}, {b}).run",
    ),
    "closure": Form(
        ["a", "b"],
        "def {name}(a, b):\n  def run(x, item):\n{body}\n  return run",
        "{name}({a}, {b})",
    ),
    "default": Form(["a", "b"], "def {name}(x, item, a={a}, b={b}):\n{body}", "{name}"),
}


def home_of(label: str) -> str:
    """Return the home of a value that a task has reported.

    A label such as ``global0.a`` has the home, a number, and the way to a part. It ends with
    ``_set`` or ``_add`` if the task has written to that value.
    """
    return re.match("[a-z]+", label)[0]


def slot_of(value: object) -> str | None:
    """Return the suffix that reaches the number which steps and tasks write in a value."""
    if isinstance(value, (list, dict, bytearray, np.ndarray)):
        return "[0]"
    if hasattr(value, "version"):
        return ".n"
    return ".iloc[0, 0]" if hasattr(value, "iloc") else None


def is_map(step: str) -> bool:
    return "out = show(" in step


def steps_by_process(program: list[str]) -> list[list[str]]:
    """Return the steps of each process of a program, without the marks."""
    groups = itertools.groupby(program, lambda step: step in (AGAIN, CELLS))
    return [list(steps) for is_mark, steps in groups if not is_mark]
