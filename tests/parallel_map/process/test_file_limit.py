"""A map leaves room for the files that its script has opened."""

import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.linux(reason="only Linux forks the program"),
]

SCRIPT = """
import resource, time, parallelz

resource.setrlimit(resource.RLIMIT_NOFILE, (400, 400))
files = [open("/dev/null") for _ in range(276)]
print(len(parallelz.map(time.sleep, [1] * 18, n=18, progress=False)))
"""


def test_a_map_runs_beside_many_open_files():
    assert subprocess.check_output([sys.executable, "-c", SCRIPT], text=True) == "18\n"
