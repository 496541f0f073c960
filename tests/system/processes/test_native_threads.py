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


IN_A_FORK = """
import os, signal
region()
if not (pid := os.fork()):
    signal.alarm(60)
    libc.pthread_create(ctypes.byref(ctypes.c_ulong()), None, libc.pause, None)
    os._exit(library_with_threads() != "")
assert os.waitpid(pid, 0)[1] == 0
"""


def test_a_fork_does_not_wait_for_the_threads_of_its_parent():
    if not pytest.importorskip("ctypes.util").find_library("gomp"):
        pytest.skip("OpenMP is not installed")
    subprocess.run([sys.executable, "-c", PROGRAM + IN_A_FORK], check=True)


BESIDE_A_THREAD = """
import threading, warnings
from parallelz.system.processes.forks import fork_program, wait_for

threading.Thread(target=threading.Event().wait, daemon=True).start()
with warnings.catch_warnings(record=True, action="always") as seen:
    wait_for(fork_program(lambda: 0))
assert not seen, seen[0]
"""


@pytest.mark.parametrize("is_aware", [0, 1])  # Python knows this option from 3.14 on
def test_forking_beside_a_thread_gives_no_warning(is_aware):
    option = f"-Xcontext_aware_warnings={is_aware}"
    subprocess.run([sys.executable, option, "-c", BESIDE_A_THREAD], check=True)
