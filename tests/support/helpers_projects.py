"""Runs a user's script beside its modules, in a new process."""

import subprocess
import sys
from textwrap import dedent

import pytest

needs_3_15 = pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")


def run_project(folder, script, *flags, **modules):
    """Return the ended process. A module named ``lab__core`` is written to ``lab/core.py``."""
    for name, text in {"main": script, **modules}.items():
        path = folder / f"{name.replace('__', '/').replace('/init', '/__init__')}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(dedent(text))
    command = [sys.executable, "-B", *flags, "main.py"]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=200)


def output_of(folder, script, *flags, **modules):
    """Return what a script prints; it must end well, without a warning."""
    done = run_project(folder, script, *flags, **modules)
    assert (done.returncode, "Warning" in done.stderr) == (0, False), done.stderr
    return done.stdout.strip()


def strict_output_of(folder, script, **modules):
    """Like `output_of`, but only a `CorrectnessWarning` counts, and raises an error."""
    start = (
        "import warnings, parallelz\n"
        "warnings.simplefilter('error', parallelz.CorrectnessWarning)\n"
    )
    done = run_project(folder, start + dedent(script), **modules)
    assert done.returncode == 0, done.stderr
    return done.stdout
