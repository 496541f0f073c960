"""Runs scripts on a machine with a fake GPU."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import fake_cuda

TIMEOUT_S = 240
HEAD = """\
import os, sys, time
from collections import Counter
from pathlib import Path
import fake_cuda, parallelz

def note_start(item):
    with open("starts", "a") as file:
        print(item, file=file)

def starts():
    return Counter(map(int, Path("starts").read_text().split()))

def meet(count):
    "Wait until so many workers are here."
    Path(f"worker-{os.getpid()}").touch()
    while len([*Path().glob("worker-*")]) < count:
        time.sleep(0.01)
"""


def run_with_fake_gpu(folder: Path, script: str, **variables: str) -> str:
    """Run a script that must end well; return what it has written to stderr."""
    (folder / "script.py").write_text(HEAD + dedent(script))
    ended = subprocess.run(
        [sys.executable, "script.py"],
        cwd=folder,
        env=os.environ | fake_cuda.install(folder) | {"IPYTHONDIR": str(folder)} | variables,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stderr
