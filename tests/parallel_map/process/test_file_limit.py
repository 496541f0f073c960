"""A map leaves room for the files that its script has opened, and survives tasks that leak."""

import errno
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


LEAKING = """
import os, resource, sys, parallelz

leaked = []

def read(_):
    resource.setrlimit(resource.RLIMIT_NOFILE, (200, 200))
    while True:
        leaked.append(os.open(os.devnull, os.O_RDONLY))

(error,) = parallelz.{call}
print(isinstance(error, OSError) and error.errno, "in read" in error.traceback)
"""


@pytest.mark.parametrize(
    "call",
    [
        "map(read, [1], return_exceptions=True)",
        "map(read, [1], return_exceptions=True, chunksize=2)",
        "imap(read, iter([1]), return_exceptions=True)",
    ],
)
def test_a_task_that_has_used_up_its_files_fails_with_its_own_error(call):
    script = LEAKING.format(call=call)
    output = subprocess.check_output([sys.executable, "-c", script], text=True)
    assert output == f"{errno.EMFILE} True\n"
