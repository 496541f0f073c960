"""No result is lost when the processes of a cluster run out of descriptors."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.process, pytest.mark.slow]

PROGRAM = """
import contextlib, os, resource, sys
import numpy as np
from parallelz import Cluster

resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
with Cluster(n=2, profile_dir=sys.argv[1]) as rc:
    view = rc.load_balanced_view()
    results = [view.apply_async(np.negative, np.full(140_000, k)) for k in range(150)]
    assert [each.get(60)[-1] for each in results] == [-k for k in range(150)]

    leaked = []
    with contextlib.suppress(OSError):
        while True:
            leaked.append(os.open(os.devnull, os.O_RDONLY))
    results = view.map_async(np.ones, [140_000] * 4).get(60)
    for fd in leaked:
        os.close(fd)
    assert [each.sum() for each in results] == [140_000] * 4
"""


@pytest.mark.posix(reason="it uses the module resource")
def test_more_large_arguments_and_results_than_a_hard_limit_of_open_files(tmp_path):
    command = [sys.executable, "-c", PROGRAM, str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.posix(reason="it uses the module resource")
def test_a_map_says_that_its_controller_lacks_files_for_all_workers():
    program = """
import resource
import parallelz
resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
parallelz.map(abs, range(100), n=14)
"""
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
    assert "will not come: the controller may open only 128 files" in done.stderr
    assert "ulimit -Hn" in done.stderr
