"""A sidecar that does nothing, which stands for dask and Ray in `test_sidecars`."""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
import time
from pathlib import Path

from parallelz.sidecars.program import run


def serve(given, answer):
    way = pickle.loads(given.options)
    print("what it prints is no answer")
    if way == "fails":
        answer("", "no room\nfor it")
    elif way != "dies":
        Path(given.directory, "data").touch()
        subprocess.Popen(["sleep", "1000"])  # which it leaves behind
        answer(f"{os.getpid()}@{given.ip}")
        if way == "ignores":
            time.sleep(1000)
        sys.stdin.buffer.read()


if __name__ == "__main__":
    run(serve)
