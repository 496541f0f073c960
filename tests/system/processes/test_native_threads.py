"""Whose threads run in a process."""

import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.process,
    pytest.mark.linux(reason="only Linux shows threads"),
]

PROGRAM = """
import ctypes, ctypes.util
from concurrent.futures import ThreadPoolExecutor
from parallelz.system.processes import native_threads
from parallelz.system.processes.forks import library_with_threads

openmp, libc = ctypes.CDLL(ctypes.util.find_library("gomp")), ctypes.CDLL(None)
libc.pthread_create(ctypes.byref(ctypes.c_ulong()), None, libc.pause, None)
native_threads._SPIN_MAX_S = 30  # on a busy machine, the thread may start late
assert native_threads.has_native_threads()
region, other = lambda: openmp.GOMP_parallel(libc.getpid, None, 2, 0), ThreadPoolExecutor()
region()  # these threads can be ended
assert library_with_threads() == ""
"""


@pytest.mark.parametrize(
    "then",
    [
        pytest.param("other.submit(region).result()", id="the pool of another thread"),
        pytest.param("native_threads._stack_of = lambda *_: open('/')", id="unreadable stack"),
    ],
)
def test_a_library_is_blamed_only_for_threads_that_may_be_its_own(then):
    if not pytest.importorskip("ctypes.util").find_library("gomp"):
        pytest.skip("OpenMP is not installed")
    program = f"{PROGRAM}{then}\nassert library_with_threads() == 'OpenMP'"
    subprocess.run([sys.executable, "-c", program], check=True)
