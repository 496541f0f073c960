"""`parallelz.map` gives what the plain loop gives, or says why not, with forks and without."""

import importlib.util
import re
import subprocess
import sys
import textwrap

import pytest
from helpers_map_scripts import ROWS, Error, Warns

from parallelz.system.processes.forks import FORKS_SAFELY

pytestmark = pytest.mark.process

HEAD = """
import os, subprocess, sys, time
from pathlib import Path

IS_LOOP = sys.argv[1] == "loop"

def each(f, items, **options):
    if IS_LOOP:
        return [f(item) for item in items]
    import parallelz
    context = "spawn" if sys.argv[1] == "spawn" else None
    return parallelz.map(f, items, **{"n": 2, "progress": False, "context": context} | options)
"""


def run(script, directory):
    directory.mkdir()
    (directory / "script.py").write_text(f"{HEAD}{textwrap.dedent(script)}\nprint(result)\n")
    command = [sys.executable, "script.py", directory.name]
    return subprocess.run(
        command, cwd=directory, capture_output=True, text=True, timeout=200, check=False
    )


@pytest.mark.parametrize("name", ROWS)
def test_script(name, tmp_path):
    row = ROWS[name]
    if row.needs and not importlib.util.find_spec(row.needs):
        pytest.skip(f"it needs {row.needs}")
    if not (row.is_portable or FORKS_SAFELY):
        pytest.skip("it needs the commands or forks of Linux")
    loop = run(row.script, tmp_path / "loop")
    assert loop.returncode == 0, loop.stderr
    for workers in ("forks", "spawn") if FORKS_SAFELY else ("spawn",):
        done = run(row.script, tmp_path / workers)
        said = f"with {workers}:\n{done.stderr}"
        match getattr(row, workers):
            case Error(pattern):
                assert done.returncode == 1, said
                assert re.search(pattern, done.stderr), said
            case Warns(pattern):
                assert done.returncode == 0, said
                assert re.search(pattern, done.stderr), said
            case None:
                assert (done.returncode, done.stderr) == (0, ""), said
                is_same = done.stdout == loop.stdout  # pytest would compare long texts slowly
                assert is_same, f"{said}{done.stdout[:500]} instead of {loop.stdout[:500]}"
