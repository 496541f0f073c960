"""Workers reuse the long containers of shared data, and no task sees another one's changes."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

SCRIPT = """
import collections, gzip, sys
from functools import partial
import parallelz

last = {}

class Model:
    def __init__(self):
        self.words = {f"word{k}": k / 2 for k in range(45_000)} | {"seen": []}
        self.call_count = 0

def score(model, k):
    word = next(iter(model.words))  # only a reused bulk has the very same string
    is_reused, last["word"] = last.get("word") is word, word
    found = model.call_count, len(model.words), len(last.get("kept", ()))
    model.call_count += 1
    model.words["seen"].extend([k] if "kept" in last else [])
    if is_reused and k >= 64:
        if model.keeps:
            last.setdefault("kept", model.words["seen"])
        else:
            model.words.popitem()
    return found, is_reused

def log(model, k):
    is_reused = score(model, -1)[1]
    if k == 69:
        model.words["log"] = gzip.open("log.gz", "wb")  # only its end writes it
        model.words["log"].write(b"done")
    return is_reused

def count_new(counts, k):
    return counts[f"new{k}"] + len(counts)  # this code seems only to read

if __name__ == "__main__":
    options = dict(n=1, progress=False, context=sys.argv[1] or None)
    model, items = Model(), range(70)
    model.keeps = False
    bound = parallelz.map(partial(score, model), items, **options)
    model.keeps = True
    keeping = parallelz.map(partial(score, model), items, **options)
    kept_items = parallelz.map(score, [model] * 70, items, **options)
    model.keeps = False
    repeated = parallelz.map(score, [model] * 70, items, **options)
    for results in (bound, keeping, kept_items, repeated):
        assert [found for found, _ in results] == [(0, 45_001, 0)] * 70, results
        assert any(is_reused for _, is_reused in results[64:]), results
    assert parallelz.map(log, [model] * 70, items, **options)[-1]
    assert gzip.open("log.gz").read() == b"done"
    counts = collections.defaultdict(int, {f"word{k}": k for k in range(100_000)})
    assert parallelz.map(partial(count_new, counts), range(4), **options) == [100_001] * 4
"""


def run(context, folder):
    (folder / "script.py").write_text(SCRIPT)
    subprocess.run([sys.executable, "script.py", context], cwd=folder, check=True, timeout=100)


@pytest.mark.usefixtures("back_end")
def test_on_forks(tmp_path):
    run("", tmp_path)


def test_on_new_engines(tmp_path):
    run("spawn", tmp_path)
