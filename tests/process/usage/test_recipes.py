"""Each recipe of the manual is short, and does as a script what its title says."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.process

PAGE = (Path(__file__).parents[3] / "docs" / "recipes.md").read_text("utf-8")
RECIPES = dict(re.findall(r"^## (.*?)\n.*?^```python\n(.*?)^```", PAGE, re.M | re.S))
TIMEOUT_S = 120

# For each recipe: what its reader supplies, and what must hold afterwards.
AROUND = {
    "Files, of which some are broken": (
        """
os.mkdir("days")
for day, text in enumerate(["sold\\n1\\n", "", "sold\\n3\\n"]):
    pathlib.Path(f"days/{day}.csv").write_text(text)
""",
        """
assert list(everything["sold"]) == [1, 3]
assert isinstance(tables[1], pd.errors.EmptyDataError)
""",
    ),
    "Only the rest, after an error": (
        """
import random, sys

sys.ps1 = ">>> "  # as at a prompt
stars = [2, 1, 0]
try:
    parallelz.map(lambda star: (2 / star, random.random()), stars, seed=1, n=1)
except ZeroDivisionError:
    pass

def fit(star):
    return "fixed", random.random()
""",
        """
values, draws = zip(*fits)
assert values == (1, 2, "fixed")
assert list(draws) == parallelz.map(lambda _: random.random(), stars, seed=1)
""",
    ),
    "Write whole files": (
        """
pathlib.Path("1.csv").write_text("finished earlier")
pathlib.Path("2.part.csv").write_text("interrupted")

def simulate(number):
    return pd.DataFrame({"value": [number]})
""",
        """
assert pathlib.Path("1.csv").read_text() == "finished earlier"
assert list(pd.read_csv("2.csv")["value"]) == [2]
assert not list(pathlib.Path().glob("*.part.csv"))
""",
    ),
    "Each group of a table": (
        """
sales = pd.DataFrame({"shop": list("abab"), "day": [0, 0, 1, 1], "sold": [1, 5, 3, 4]})
""",
        """
assert trends.to_dict() == {"a": 2, "b": -1}
""",
    ),
    "Each row of a table": (
        """
sales = pd.DataFrame({"sold": [1, 5], "price": [3.0, 2.0]})
""",
        """
assert list(sales["revenue"]) == [3, 10]
""",
    ),
    "The largest files first": (
        """
import time

samples = [pathlib.Path(name) for name in ("small", "large", "medium")]
for sample, count in zip(samples, [1, 30, 2]):
    sample.write_text("ACGT " * count)
os.environ["PARALLELZ_MAP_OPTIONS"] = '{"n": 1}'

def count_reads(sample):
    return len(sample.read_text().split()), time.perf_counter()
""",
        """
assert [count for count, _ in counts] == [1, 30, 2]
assert [count for count, _ in sorted(counts, key=lambda each: each[1])] == [30, 2, 1]
""",
    ),
    "Memory and cores for each item": (
        """
samples = [pathlib.Path("small"), pathlib.Path("large")]
for sample, size in zip(samples, [10, 1_500_000]):
    sample.write_bytes(bytes(size))

def align(sample):
    return parallelz.cores()
""",
        """
assert alignments == [1, 2]
""",
    ),
    "A web service": (
        """
import http.server, threading

refused = set()

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        status = 200 if self.path in refused else 503
        refused.add(self.path)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(self.path.encode())

server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
urls = [f"http://127.0.0.1:{server.server_port}/{n}" for n in range(3)]
""",
        """
assert answers == ["/0", "/1", "/2"]
""",
    ),
    "Profiling": (
        """
stars = range(20)

def fit(star):
    return star
""",
        """
assert [each.callcount for each in profile.getstats() if each.code is fit.__code__] == [10]
""",
    ),
    "A grid of keywords into a table": (
        """
def simulate(*, size, rate):
    return size + rate
""",
        """
assert len(table) == 6
assert table["result"].equals(table["size"] + table["rate"])
""",
    ),
    "Downloads": (
        """
import http.server, threading

urls_count = 4
all_are_open = threading.Barrier(urls_count, timeout=60)

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        all_are_open.wait()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.path.encode())

server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
urls = [f"http://127.0.0.1:{server.server_port}/{n}" for n in range(urls_count)]
""",
        """
assert pages == ["/0", "/1", "/2", "/3"]
""",
    ),
    "A model that is loaded once": (
        """
import joblib

pathlib.Path("models.py").write_text('''
import os, uuid

class Model:
    def __getstate__(self):
        return True

    def __setstate__(self, state):
        self.load = os.getpid(), uuid.uuid4()

    def predict(self, batch):
        return sum(batch), self.load
''')
import models

joblib.dump(models.Model(), "model.joblib")
batches = [[n, n] for n in range(20)]
""",
        """
sums, loads = zip(*predictions)
assert list(sums) == list(range(0, 40, 2))
assert len(set(loads)) == len({pid for pid, _ in loads})
assert [entry.result_count for entry in parallelz.Cache().list()] == [20]
""",
    ),
    "Stopping early": (
        """
def attempt(number):
    return number if number > 0 and number % 17 == 0 else None
""",
        """
assert found == 17
""",
    ),
    "A map inside your library": (
        """
import random

def draw(row):
    return os.getpid(), random.random()
""",
        """
own_pids, own_draws = zip(*fit_all(draw, range(4), seed=1))
with parallelz.using(n=1):
    engine_pids = parallelz.map(lambda _: os.getpid(), [0])
    pids, draws = zip(*fit_all(draw, range(4), n_jobs=-1, seed=1))
assert set(own_pids) == {os.getpid()}
assert set(pids) == set(engine_pids)
assert draws == own_draws
""",
    ),
}


def test_recipes_have_fewer_than_ten_lines() -> None:
    assert [title for title, code in RECIPES.items() if code.count("\n") >= 10] == []


@pytest.mark.parametrize("title", RECIPES)
def test_recipe_works_without_a_warning(title: str, tmp_path: Path) -> None:
    before, after = AROUND[title]
    imports = "import os, pathlib\nimport parallelz\nimport pandas as pd\n"
    (tmp_path / "script.py").write_text(imports + before + RECIPES[title] + after)
    run = subprocess.run(
        [sys.executable, "script.py"],
        cwd=tmp_path,
        env={**os.environ, "IPYTHONDIR": str(tmp_path / "ipython"), "no_proxy": "127.0.0.1"},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert run.returncode == 0, run.stderr
    assert "Warning" not in run.stderr
