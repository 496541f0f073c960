"""`parallelz.map` gives what the plain loop gives, or says why not, with forks and without."""

import os
import re
import subprocess
import sys
import textwrap

import pytest
from helpers_daemons import need
from helpers_fork_scripts import FORK_ROWS, PLOTS
from helpers_map_scripts import ROWS, Error, Warns
from helpers_skips import needs

from parallelz.parallel_map.bare.choice import SWITCH_VARIABLE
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


# As on a larger computer. Threads that spin would slow down a small one.
THREADS = {"OMP_NUM_THREADS": "4", "OMP_WAIT_POLICY": "passive"}

FORKED = ("forks", "cluster")  # bare forks where possible, and always a forked cluster


def run(script, directory, *wrapper):
    directory.mkdir()
    (directory / "script.py").write_text(f"{HEAD}{textwrap.dedent(script)}\nprint(result)\n")
    command = [*wrapper, sys.executable, "script.py", directory.name]
    return subprocess.run(
        command,
        cwd=directory,
        env=os.environ | THREADS | {SWITCH_VARIABLE: "1" * (directory.name == "cluster")},
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )


@pytest.mark.parametrize("name", ROWS)
def test_script(name, tmp_path):
    compare(ROWS[name], tmp_path, (*FORKED, "spawn") if FORKS_SAFELY else ("spawn",))


@pytest.mark.linux(reason="only Linux forks the program")
@pytest.mark.parametrize("name", FORK_ROWS)
def test_script_with_forks(name, tmp_path):
    compare(FORK_ROWS[name], tmp_path, FORKED)


@pytest.mark.service
@pytest.mark.linux(reason="only Linux forks the program")
def test_tasks_save_plots_after_the_script_has_used_the_screen(tmp_path):
    pytest.importorskip("tkinter", exc_type=ImportError)
    need(["xvfb-run", "xauth"], "xvfb xauth", needs_root=False)
    done = run(PLOTS, tmp_path / "forks", "xvfb-run", "--auto-servernum")
    assert (done.stdout, done.stderr) == ("(6, 'tkagg')\n", "")


def compare(row, tmp_path, kinds_of_workers):
    if row.needs:
        needs(row.needs)
    if not (row.is_portable or FORKS_SAFELY):
        pytest.skip("needs Linux: its commands or forks")
    loop = run(row.script, tmp_path / "loop")
    assert loop.returncode == 0, loop.stderr
    for workers in kinds_of_workers:
        done = run(row.script, tmp_path / workers)
        said = f"with {workers}:\n{done.stderr}"
        match row.forks if workers in FORKED else row.spawn:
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
