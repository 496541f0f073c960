"""`parallelz.map` holds its results once, and nothing after it has returned."""

import gc
import multiprocessing
import subprocess
import sys
import weakref

import numpy as np
import pytest

import parallelz

pytestmark = pytest.mark.process


@pytest.mark.parametrize("context", [None, multiprocessing.get_context("spawn")])
@pytest.mark.usefixtures("back_end")
def test_the_data_of_its_function_is_freed_without_the_collector(context):
    def analyse():
        frames = np.ones((2, 200_000))
        parallelz.map(lambda row: frames[row].sum(), [0], progress=False, context=context)
        return weakref.ref(frames)

    gc.disable()
    try:
        assert analyse()() is None
    finally:
        gc.enable()


ARRAYS = """
import sys, numpy as np, parallelz

def peak():
    return int(open("/proc/self/status").read().split("VmHWM:")[1].split()[0]) * 1024

count, nbytes, before = int(sys.argv[1]), 320_000_000, peak()
length = nbytes // 8 // count
rows = parallelz.map(lambda k: (k, {"a": np.full(length, k)}), range(count), n=1)
assert all(each["a"].flags.writeable and each["a"][-1] == k for k, each in rows)
print((peak() - before) / nbytes)
"""


@pytest.mark.linux(reason="it reads the peak of memory from /proc")
@pytest.mark.parametrize("count", [40, pytest.param(4000, marks=pytest.mark.extended)])
@pytest.mark.usefixtures("back_end")
def test_array_results_do_not_take_twice_their_size(count):
    ratio = subprocess.check_output([sys.executable, "-c", ARRAYS, str(count)], timeout=120)
    assert float(ratio) < 1.7
