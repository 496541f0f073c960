"""Which open files of a program are watched for the writes of its forked workers."""

import subprocess
import sys

import pytest

from parallelz.system.processes.forks import FORKS_SAFELY

CHILD = """
import os
from parallelz.system.unsharing.descriptors import describe
from parallelz.system.unsharing.native_outputs import outputs_among

fds = [os.open(name, os.O_WRONLY | os.O_CREAT) for name in ("log", "results")]
print(*(os.path.basename(each.path) for each in outputs_among(describe(fds).values())))
"""

PARENT = "import subprocess, sys; subprocess.run([sys.executable, '-c', sys.argv[1]])"


@pytest.mark.process
@pytest.mark.skipif(not FORKS_SAFELY, reason="needs Linux: forks of the program")
def test_the_file_to_which_the_parent_prints_is_not_watched(tmp_path):
    with (tmp_path / "log").open("w") as log:
        command = [sys.executable, "-c", PARENT, CHILD]
        subprocess.run(command, cwd=tmp_path, stdout=log, check=True)
    assert (tmp_path / "log").read_text() == "results\n"
