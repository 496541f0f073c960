"""Runs a script beside its own modules, in a new process."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from textwrap import dedent


def run_project(folder: Path, script: str, **modules: str) -> str:
    """Return the script's output. It must succeed, and a `CorrectnessWarning` is an error."""
    start = (
        "import warnings, parallelz\n"
        "warnings.simplefilter('error', parallelz.CorrectnessWarning)\n"
    )
    for name, text in modules.items():
        (folder / f"{name}.py").write_text(dedent(text))
    (folder / "script.py").write_text(start + dedent(script))
    command = [sys.executable, "script.py"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout
