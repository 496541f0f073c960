"""`ProcessPoolExecutor` starts and ends its workers as that of the standard library does."""

import concurrent.futures
import gc
import inspect
import os
import pickle
import subprocess
import sys
import time
from concurrent.futures.process import BrokenProcessPool

import numpy as np
import psutil
import pytest

from parallelz import EngineError, ProcessPoolExecutor

pytestmark = [
    pytest.mark.process,
    pytest.mark.filterwarnings("ignore:the workers of this pool are not forks"),
]

TIMEOUT_S = 60


def test_it_has_the_parameters_of_the_original():
    def parameters(kind):
        return [
            (k.name, k.kind, k.default) for k in inspect.signature(kind).parameters.values()
        ]

    original = parameters(concurrent.futures.ProcessPoolExecutor)
    assert parameters(ProcessPoolExecutor)[: len(original)] == original


@pytest.mark.parametrize("name", ["max_workers", "max_tasks_per_child"])
@pytest.mark.parametrize(("value", "error"), [(0, ValueError), (1.5, TypeError)])
def test_a_bad_count_is_refused_by_its_name(name, value, error):
    with pytest.raises(error, match=name):
        ProcessPoolExecutor(**{name: value})


def test_results_outlast_the_workers():
    with ProcessPoolExecutor(1, initializer=os.putenv, initargs=("A", "b")) as executor:
        assert executor._max_workers == 1
        assert isinstance(executor.submit(os._exit, 1).exception(TIMEOUT_S), EngineError)
        arrays, pid = executor.map(np.ones, [10**6, 2]), executor.submit(os.getpid)
    assert not psutil.pid_exists(pid.result())
    assert [each.sum() for each in arrays] == [10**6, 2]
    with pytest.raises(RuntimeError, match="after shutdown"):
        executor.submit(abs, 1)
    executor.shutdown()


def test_a_crash_is_a_broken_pool_and_an_engine_error():
    with ProcessPoolExecutor(1) as executor:
        error = executor.submit(os._exit, 1).exception(TIMEOUT_S)
        with pytest.raises(EngineError) as raised:
            list(executor.map(os._exit, [1]))
        assert executor.submit(abs, -1).result(TIMEOUT_S) == 1
    for each in (error, raised.value, pickle.loads(pickle.dumps(error))):
        assert isinstance(each, BrokenProcessPool)
        assert isinstance(each, EngineError)
        assert "is gone" in str(each)


def test_a_dropped_executor_finishes_its_tasks_and_ends():
    executor = ProcessPoolExecutor(1)
    jobs, future = executor._pool._jobs, executor.submit(os.getpid)
    del executor
    pid = future.result(TIMEOUT_S)
    del future
    gc.collect()
    jobs.join()
    assert not psutil.pid_exists(pid)


def test_terminating_fails_unfinished_futures():
    executor = ProcessPoolExecutor(1)
    future = executor.submit(time.sleep, 600)
    executor.terminate_workers()
    assert isinstance(future.exception(TIMEOUT_S), BrokenProcessPool)


def test_a_script_waits_for_its_tasks_and_callbacks_when_it_exits(tmp_path):
    script = tmp_path / "script.py"
    script.write_text("""
import os, time, warnings, parallelz
warnings.filterwarnings("ignore", "the workers of this pool are not forks")
executor = parallelz.ProcessPoolExecutor(1)
future = executor.submit(lambda: time.sleep(0.3) or "done")
future.add_done_callback(lambda future: print(future.result()))
executor.submit(os._exit, 1).add_done_callback(lambda k: print(type(k.exception()).__name__))
""")
    ran = subprocess.run(
        [sys.executable, script], capture_output=True, text=True, timeout=TIMEOUT_S, check=True
    )
    assert (ran.stdout, ran.stderr) == ("done\nEngineError\n", "")
