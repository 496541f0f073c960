"""The pieces of text from which projects are written. Their order decides what a seed draws.

``$t`` is the name of a term, ``$T`` the same in capitals, ``$v`` its value, and ``$p`` the path
of its file. ``$n`` is the name of a link or map, and ``$k`` the parity of the item. ``$e`` is
the expression that a link wraps, for the parity 0, and ``$E`` the same for the parameter `k`.
"""

from __future__ import annotations

import inspect
from typing import NamedTuple


class Source(NamedTuple):
    expression: str
    ending: str = ""  # of its files, if it has any; "/" is a folder with $v files
    weight: float = 1


class Template(NamedTuple):
    definition: str
    use: str
    assignment: str = ""  # a statement of the script; $m is the module of the definition


def template(definition: str, use: str, assignment: str = "") -> Template:
    return Template(inspect.cleandoc(definition), use, assignment)


def fill(text: str, **values: object) -> str:
    for key, value in values.items():
        text = text.replace(f"${key}", str(value))
    return text


SOURCES = {
    "literal": Source("$v", weight=9),
    "argparse": Source("option('--$t')", weight=2),
    "environ": Source("float(os.environ['$T'])"),
    "getenv": Source("float(os.getenv('$T', 1))"),
    "variables in a tuple": Source(
        "sum(float(os.environ.get(name, 0)) for name in ('$T', 'MORE_$T'))", weight=0.4
    ),
    "computed variable": Source("float(os.environ.get('$t'.upper(), 1))", weight=0.2),
    "text": Source("float(Path($p).read_text())", ".txt", weight=2),
    "json": Source("json.load(open($p))['rate']", ".json", weight=2),
    "yaml": Source("yaml.safe_load(open($p))['rate']", ".yaml"),
    "npy": Source("np.load($p)[0]", ".npy", weight=2),
    "mapped npy": Source("np.load($p, mmap_mode='r')[0]", ".npy", weight=0.5),
    "loadtxt": Source("float(np.loadtxt($p))", ".txt"),
    "csv": Source("pd.read_csv($p).rate[0]", ".csv", weight=2),
    "parquet": Source("pd.read_parquet($p).rate[0]", ".parquet", weight=0.5),
    "pickle": Source("pickle.load(open($p, 'rb'))", ".pkl", weight=0.5),
    "sqlite": Source(
        "sqlite3.connect($p).execute('select rate from t').fetchone()[0]", ".db", weight=0.5
    ),
    # As with OpenCV or GDAL, Python sees no `open`.
    "C library": Source("float(pyarrow.OSFile(str($p)).read())", ".txt"),
    "optional file": Source("(float(open($p).read()) if os.path.exists($p) else 1)", ".opt"),
    "linecache": Source("float(linecache.getline(str($p), 1))", ".txt", weight=0.2),
    "glob": Source(
        "sum(float(open(name).read()) for name in glob.glob(os.path.join($p, '*.txt')))", "/"
    ),
    "listdir": Source("len(os.listdir($p))", "/", weight=0.5),
    "rglob": Source("len(list(Path($p).rglob('*.txt')))", "/", weight=0.5),
    "walk": Source("sum(len(names) for _, _, names in os.walk($p))", "/", weight=0.5),
}

# Of a path. $x is the ending.
SPELLINGS = {
    "whole": "'data/$t_0$x'",
    "join": "os.path.join(FOLDER, '$t_0$x')",
    "f-string": "f'data/$t_{$k}$x'",
    "Path": "DATA / f'$t_{$k}$x'",
    "beside the code": "os.path.join(ROOT, 'data', f'$t_{$k}$x')",
    "here": "f'$t_{$k}$x'",
}

# Links that take the value when they are defined.
HELD = {
    "constant": template("$n = $e", "$n"),
    "dict": template(
        "$n = {'fit': {'bounds': [0, $e]}, 'unit': 'm'}", "$n['fit']['bounds'][1]"
    ),
    "namespace": template("$n = argparse.Namespace(rate=$e, verbose=False)", "$n.rate"),
    "dataclass": template(
        """
        @dataclass
        class Config$n:
            rate: float = 0
        $n = Config$n(rate=$e)
        """,
        "$n.rate",
    ),
    "dataclass default": template(
        """
        @dataclass(frozen=True)
        class $n:
            rate: float = $e
        """,
        "$n().rate",
    ),
    "named tuple": template(
        """
        class $n(NamedTuple):
            rate: float = $e
        """,
        "$n().rate",
    ),
    "inherited": template(
        """
        class Base$n:
            rate = 0
            def get(self): return self.rate
        class $n(Base$n):
            rate = $e
        """,
        "$n().get()",
    ),
    "slots": template(
        """
        class Slots$n:
            __slots__ = ('rate',)
        $n = Slots$n()
        $n.rate = $e
        """,
        "$n.rate",
    ),
    "dotted dict": template(
        """
        class Dots$n(dict):
            def __init__(self, **named):
                super().__init__(named)
                self.__dict__ = self
        $n = Dots$n(rate=$e)
        """,
        "$n.rate",
    ),
    "enum": template(
        """
        class $n(enum.Enum):
            LOW = -1
            HIGH = $e
        """,
        "$n['HIGH'].value",
    ),
    "default argument": template("def $n(*, rate=$e): return rate", "$n()"),
    "closure": template(
        """
        def make_$n(rate): return lambda: rate
        $n = make_$n($e)
        """,
        "$n()",
    ),
    "partial": template("$n = functools.partial(max, $e)", "$n(-1)"),
    "decorator's argument": template(
        """
        def plus_$n(rate):
            return lambda f: functools.wraps(f)(lambda: f() + rate)
        @plus_$n($e)
        def $n(): return 0
        """,
        "$n()",
    ),
    "function attribute": template(
        """
        def $n(): return $n.rate
        $n.rate = $e
        """,
        "$n()",
    ),
    "array": template(
        """
        $n = np.zeros(20_000)
        $n[12_345] = $e
        """,
        "$n.sum()",
    ),
    "table": template("$n = pd.DataFrame({'rate': [0, $e]})", "$n.rate.iloc[1]"),
    "query": template(
        """
        limit_$n = $e
        def $n(): return len(pd.DataFrame({'a': range(99)}).query('a < @limit_$n'))
        """,
        "$n()",
    ),
}

# Links whose value the script sets.
SET = {
    "assigned": template(
        """
        RATE_$n = 0
        def $n(): return RATE_$n
        """,
        "$n()",
        "$mRATE_$n = $e",
    ),
    "updated": template("$n = {'rate': 0}", "$n['rate']", "$m$n.update(rate=$e)"),
    "setter": template(
        """
        RATE_$n = None
        def set_$n(rate):
            global RATE_$n
            RATE_$n = rate
        def $n(): return RATE_$n or 0
        """,
        "$n()",
        "$mset_$n($e)",
    ),
    "class variable": template(
        """
        class $n:
            rate = 0
        """,
        "$n().rate",
        "$m$n.rate = $e",
    ),
    "patched": template(
        """
        def hook_$n(): return 0
        def $n(): return hook_$n()
        """,
        "$n()",
        "$mhook_$n = lambda rate=$e: rate",
    ),
    "exported": template(
        "def $n(): return float(os.environ.get('RATE_$n', 0))",
        "$n()",
        "os.environ['RATE_$n'] = str($e)",
    ),
}

# Links that compute the value at each use.
LAZY = {
    "function": template("def $n(k): return $E", "$n($k)"),
    "super": template(
        """
        class Base$n:
            def get(self, k): return $E
        class $n(Base$n):
            def get(self, k): return super().get(k)
        """,
        "$n().get($k)",
    ),
    "property": template(
        """
        class Model$n:
            @property
            def rate(self): return $e
        $n = Model$n()
        """,
        "$n.rate",
    ),
    "class method": template(
        """
        class $n:
            @classmethod
            def get(cls, k): return $E
        """,
        "$n.get($k)",
    ),
    "factory": template(
        """
        @dataclass
        class $n:
            rates: list = field(default_factory=lambda: [$e])
        """,
        "$n().rates[0]",
    ),
    "decorated": template(
        """
        def timed_$n(f):
            @functools.wraps(f)
            def call(*args): return f(*args)
            return call
        @timed_$n
        def $n(k): return $E
        """,
        "$n($k)",
    ),
    "registry": template(
        """
        $n = {}
        def add_$n(f): $n[f.__name__] = f
        @add_$n
        def linear(k): return $E
        """,
        "$n['linear']($k)",
    ),
    "getattr": template(
        """
        class $n:
            def run_a(self, k): return $E
        """,
        "getattr($n(), 'run_' + 'A'.lower())($k)",
    ),
    "subclasses": template(
        """
        class $n: pass
        class Sub$n($n):
            def get(self, k): return $E
        """,
        "$n.__subclasses__()[-1]().get($k)",
    ),
    "dispatch": template(
        """
        @functools.singledispatch
        def $n(k): return 0
        @$n.register(int)
        def _(k): return $E
        """,
        "$n($k)",
    ),
    "vectorize": template("$n = np.vectorize(lambda k: $E, otypes=[float])", "float($n($k))"),
    "thread": template(
        """
        def $n(k):
            with ThreadPoolExecutor(1) as pool: return pool.submit(lambda: $E).result()
        """,
        "$n($k)",
    ),
}

# Links that compute the value at the first use, and keep it with `functools`.
FUNCTOOLS = {
    "lru_cache": template(
        """
        @functools.lru_cache(maxsize=8)
        def $n(k): return $E
        """,
        "$n($k)",
    ),
    "cached method": template(
        """
        class Store$n:
            @functools.cache
            def get(self, k): return $E
        $n = Store$n()
        """,
        "$n.get($k)",
    ),
    "cached_property": template(
        """
        class Station$n:
            def __init__(self, k): self.k = k
            @functools.cached_property
            def rate(self):
                k = self.k
                return $E
        $n = Station$n(0)
        """,
        "$n.rate",
    ),
    "cached_property in a dict": template(
        """
        class Station$n:
            def __init__(self, k): self.k = k
            @functools.cached_property
            def rate(self):
                k = self.k
                return $E
        $n = {k: Station$n(k) for k in (0, 1)}
        """,
        "$n[$k].rate",
    ),
    "two caches": template(
        """
        @functools.cache
        def raw_$n(): return $e
        @functools.cache
        def even_$n(): return raw_$n()
        @functools.cache
        def odd_$n(): return raw_$n()
        def $n(k): return odd_$n() if k else even_$n()
        """,
        "$n($k)",
    ),
}

# Links that keep it by hand.
MEMOS = {
    "dict memo": template(
        """
        MEMO_$n = {}
        def $n(k):
            if k not in MEMO_$n: MEMO_$n[k] = $E
            return MEMO_$n[k]
        """,
        "$n($k)",
    ),
    "global None": template(
        """
        KEPT_$n = None
        def $n():
            global KEPT_$n
            if KEPT_$n is None: KEPT_$n = $e
            return KEPT_$n
        """,
        "$n()",
    ),
    "memo in a default": template(
        """
        def $n(k, memo={}):
            if k not in memo: memo[k] = $E
            return memo[k]
        """,
        "$n($k)",
    ),
    "memo in a class": template(
        """
        class $n:
            kept = None
            @classmethod
            def get(cls):
                if cls.kept is None: cls.kept = $e
                return cls.kept
        """,
        "$n.get()",
    ),
    "memo in an object": template(
        """
        class Store$n:
            def __init__(self): self.memo = {}
            def get(self, k):
                if k not in self.memo: self.memo[k] = $E
                return self.memo[k]
        $n = Store$n()
        """,
        "$n.get($k)",
    ),
    "memoizing decorator": template(
        """
        def memoize_$n(f):
            memo = {}
            return lambda k: memo[k] if k in memo else memo.setdefault(k, f(k))
        @memoize_$n
        def $n(k): return $E
        """,
        "$n($k)",
    ),
    "None in a dict": template(
        """
        STATE_$n = {'table': None}
        def $n():
            if STATE_$n['table'] is None: STATE_$n['table'] = $e
            return STATE_$n['table']
        """,
        "$n()",
    ),
}

LINKS = HELD | SET | LAZY | FUNCTOOLS | MEMOS
HOMES = ["config", "tools", "model", "script"]  # each may import those before it
STYLES = ["import", "import", "from", "from", "star", "late"]  # late: inside a function

# The items for a list $x of numbers, and how a task gets its number back.
ITEMS = {
    "numbers": template("$x", "item"),
    "dicts": template("[{'x': x, 'name': 'run'} for x in $x]", "item['x']"),
    "objects": template("[Result({'x': x}) for x in $x]", "item.found['x']"),
    "arrays": template("[np.full(3000, x) for x in $x]", "int(item[-1])"),
    "rows": template("np.array([[0, x] for x in $x])", "int(item[1])"),
    "tables": template("[pd.DataFrame({'x': [x]}) for x in $x]", "int(item.x[0])"),
    "paths": template("sorted(Path('data').glob('$n_*.txt'))", "int(item.read_text())"),
    "file names": template("sorted(glob.glob('data/$n_*.txt'))", "int(np.loadtxt(item))"),
}

ITEMS_IN_FILES = ("paths", "file names")

# The definition of a task with the body $b, and the function to map.
FORMS = {
    "function": Template("def $n(item):\n$b", "$n"),
    "partial": Template("def $n(unit, item):\n$b", "functools.partial($n, 'm')"),
    "lambda": Template("def $n(item, unit):\n$b", "lambda item: $n(item, 'm')"),
    "method": Template("class $n:\n  def run(self, item):\n$b", "$n().run"),
    "closure": Template("def $n(unit):\n  def run(item):\n$b\n  return run", "$n('m')"),
}

# What a file gets at its top if it has the word. $r is a path in the project's folder.
HEADER = {
    "DATA": "DATA = Path('data')",
    "FOLDER": "FOLDER = 'data'",
    "ROOT": "ROOT = os.path.dirname($r)",
    "Result": "@dataclass\nclass Result:\n    found: dict",
    "option": inspect.cleandoc("""
        def option(name):
            parser = argparse.ArgumentParser()
            parser.add_argument(name, type=float, dest='rate')
            return parser.parse_known_args()[0].rate
        """),
    "dataclass": "from dataclasses import dataclass, field",
    "Path": "from pathlib import Path",
    "NamedTuple": "from typing import NamedTuple",
    "ThreadPoolExecutor": "from concurrent.futures import ThreadPoolExecutor",
    "np": "import numpy as np",
    "pd": "import pandas as pd",
    "probe": "import probe",
    "parallelz": "import parallelz",
    "pyarrow": "import pyarrow",
    "yaml": "import yaml",
    "sqlite3": "import sqlite3",
    "random": "import random",
    "pickle": "import pickle",
    "os": "import os",
    "linecache": "import linecache",
    "json": "import json",
    "glob": "import glob",
    "functools": "import functools",
    "enum": "import enum",
    "argparse": "import argparse",
}

# The kinds of edits, with their weights.
EDITS = {
    "value": 10,
    "value, with the old time": 4,
    "undo": 2,
    "nothing": 1,
    "comment": 1,
    "docstring": 0.5,
    "unrelated function": 1,
    "touch": 0.5,
    "move": 0.5,
    "order": 1,
    "more items": 1.5,
    "other item": 1,
    "workers": 0.5,
    "context": 1,
    "seed": 1,
    "outputs": 0.5,
}
