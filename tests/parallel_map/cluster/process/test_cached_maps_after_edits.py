"""A notebook's cached map finds and stores results under the code that computes them."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.process, pytest.mark.slow]

HEAD = """
import os, pathlib, sys, time
from IPython.core.interactiveshell import InteractiveShell

sys.path.insert(0, os.getcwd())
shell = InteractiveShell.instance()

def cell(text):
    shell.run_cell(text, store_history=True).raise_error()

def save(factor):
    source = f"import time\\ndef fit(x):\\n    return {factor} * x, time.time()\\n"
    pathlib.Path("lab.py").write_text(source)
    os.utime("lab.py", (time.time() - 1000 + factor,) * 2)

def cached(function):
    options = "n=1, cache='cache', context='spawn', progress=False"
    cell(f"found = parallelz.map({function}, [1], {options})")
    return shell.user_ns["found"][0]
"""

IMPORT_IN_TASK = """
cell("import parallelz\\ndef task(x):\\n    import lab\\n    return lab.fit(x)")
save(2)
first = cached("task")
save(30)
assert cached("task")[0] == 30
save(2)
assert cached("task") == first
"""

AUTORELOAD = """
save(2)
cell("%load_ext autoreload\\n%autoreload 2\\nimport parallelz, lab")
cached("lab.fit")
save(30)
first = cached("lab.fit")
assert first[0] == 30
assert cached("lab.fit") == first
"""


@pytest.mark.parametrize("cells", [IMPORT_IN_TASK, AUTORELOAD], ids=["in_task", "autoreload"])
def test_a_cached_map_follows_an_edited_module(tmp_path, monkeypatch, cells):
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))
    command = [sys.executable, "-c", HEAD + cells]
    done = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
