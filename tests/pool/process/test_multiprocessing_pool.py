"""`Pool` and `rc.pool()` behave like `multiprocessing.Pool`."""

from __future__ import annotations

import itertools
import multiprocessing
import os
import pickle
import queue
import signal
import subprocess
import sys
import tempfile
import threading
import time
from functools import partial
from multiprocessing.pool import ThreadPool
from types import SimpleNamespace

import numpy as np
import pytest
from helpers_gate import wait_at
from helpers_systems import HOME

from parallelz import ClusterError, EngineError, Pool, SerializationError

pytestmark = [pytest.mark.process]

TIMEOUT_S = 30


@pytest.fixture
def pool(rc):
    with rc.pool() as made:
        yield made


@pytest.fixture
def gate(tmp_path):
    yield tmp_path / "gate"
    (tmp_path / "gate").touch()


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    """Return the directory for all files of a pool."""
    monkeypatch.setenv(HOME, str(tmp_path))
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path


def outcome(function, *args):
    try:
        return function(*args)
    except Exception as error:  # noqa: BLE001
        return type(error), str(error)


def outcomes(iterator, count):
    return [outcome(iterator.next, TIMEOUT_S) for _ in range(count)]


def broken_input():
    yield from "12"
    raise KeyError("input")


def with_callbacks(method, *args):
    calls = []
    result = method(
        *args, callback=calls.append, error_callback=lambda e: calls.append(type(e))
    )
    result.wait()
    return list(calls), result.ready(), result.successful(), outcome(result.get)


def after_close(pool):
    found = [outcome(pool.join)]
    result, results = pool.map_async(abs, [-1]), pool.imap(abs, iter(range(-50, 0)))
    pool.close()
    methods = (pool.apply, pool.map, pool.starmap_async, pool.imap, pool.imap_unordered)
    found += [outcome(method, abs, [1]) for method in methods]
    pool.join()
    return found, result.get(0), list(results), outcome(pool.__enter__), pool._state


PROGRAMS = {
    "apply": lambda p: [
        p.apply(int, ["11"], {"base": 2}),
        p.apply(dict),
        p.apply(max, iter("ab")),
    ],
    "apply fails": lambda p: p.apply(open, ["/no/such/file"]),
    "empty": lambda p: [p.map(abs, []), p.starmap(abs, iter([]), 0), list(p.imap(abs, ()))],
    "inputs": lambda p: [
        p.map(str, k) for k in ("ab", {1: 2}, iter([1]), np.eye(2), range(999))
    ],
    "chunks": lambda p: [p.map(abs, range(-7, 0), size) for size in (1, 3, 100)],
    "map fails": lambda p: [outcome(p.map, int, "12x4x", size) for size in (None, 2)],
    "map of a broken input": lambda p: p.map_async(int, broken_input()),
    "map of no iterable": lambda p: p.map(abs, 3),
    "starmap": lambda p: [p.starmap(pow, [(2, 3), [3, 2]], size) for size in (None, 2)],
    "ragged": lambda p: [p.starmap(max, [(1, 2), "abc", range(4)]), p.starmap(int, [(), ()])],
    "starmap of no tuples": lambda p: outcome(p.starmap, abs, [1])[0],
    "imap": lambda p: [
        list(p.imap(abs, k(range(-99, 0)), n)) for k in (list, iter) for n in (1, 7)
    ],
    "unordered": lambda p: [sorted(p.imap_unordered(abs, range(999), n)) for n in (1, 7)],
    "imap goes on": lambda p: outcomes(p.imap(int, "1x3"), 5),
    "unordered goes on": lambda p: set(outcomes(p.imap_unordered(int, "1x3"), 4)),
    "imap of a broken input": lambda p: outcomes(p.imap(int, broken_input()), 4),
    "callback": lambda p: with_callbacks(p.map_async, int, "12"),
    "error callback": lambda p: with_callbacks(p.starmap_async, divmod, [(1, 1), (1, 0)]),
    "no function": lambda p: with_callbacks(p.apply_async, 3)[:3],
    "close": after_close,
    "pickle": pickle.dumps,
    "size": lambda p: (p._processes, len(p._pool), p._state),
}


@pytest.mark.parametrize("program", PROGRAMS.values(), ids=PROGRAMS)
def test_a_program_gets_the_same_as_from_the_standard_library(pool, program):
    original = ThreadPool(2)  # the same code as that of processes
    expected = outcome(program, original)
    original.terminate()
    original.join()
    assert outcome(program, pool) == expected


def test_a_map_raises_the_error_of_its_first_failed_item_with_the_remote_traceback(pool):
    class BadError(Exception):
        def __init__(self, code, text):
            super().__init__(text)
            self.code = code

    def fail(number):
        raise BadError(number, "bad")

    with pytest.raises(BadError, match=r"^bad$") as caught:
        pool.map(fail, range(3, 9))
    assert (type(caught.value), caught.value.code) == (BadError, 3)
    assert "raise BadError" in caught.value.__cause__.traceback


def test_an_imap_goes_on_inside_a_chunk_and_after_an_item_that_cannot_be_sent(pool):
    assert outcomes(pool.imap(int, "1x34", 3), 4)[::2] == [1, 3]
    first, second, third = outcomes(pool.imap(str, [1, threading.Lock(), 3]), 3)
    assert (first, second[0], third) == ("1", SerializationError, "3")
    assert with_callbacks(pool.apply_async, str, [threading.Lock()])[0] == [SerializationError]


def test_timeouts_lose_nothing(pool, gate):
    result = pool.apply_async(wait_at, [gate])
    iterators = [pool.imap(wait_at, [gate]), pool.imap_unordered(wait_at, [gate], 2)]
    for wait in (result.get, *(each.next for each in iterators)):
        for timeout in (0, 0.01, -1):
            with pytest.raises(multiprocessing.TimeoutError):
                wait(timeout)
    with pytest.raises(ValueError, match="not ready"):
        result.successful()
    gate.touch()
    assert [result.get(), *itertools.chain(*iterators)] == [None] * 3


def test_the_input_of_an_imap_may_wait_for_its_results_or_be_endless(pool):
    todo = queue.SimpleQueue()
    results = pool.imap(abs, iter(todo.get, None))
    with pytest.raises(multiprocessing.TimeoutError):
        results.next(0.01)
    todo.put(-1)
    assert next(results) == 1
    todo.put(None)
    assert list(results) == []
    assert list(itertools.islice(pool.imap(abs, itertools.count()), 3)) == [0, 1, 2]


@pytest.mark.parametrize("length", [3, 300_000])
def test_arrays_are_writable(rc, length):
    def double(array):
        array *= 2
        return array

    arrays = np.ones((3, length))
    with rc.pool(initializer=double, initargs=[arrays]) as pool:
        results = [pool.apply(double, [arrays[0]]), *pool.starmap(double, zip(arrays))]
        for size in (1, 2):
            results += [*pool.map(double, arrays, size), *pool.imap(double, arrays, size)]
    assert all(each.flags.writeable and (each == 2).all() for each in results)


def test_all_output_appears_also_of_results_that_nobody_takes(pool, capsys):
    pool.map(print, ["same"] * 30)
    assert capsys.readouterr() == ("same\n" * 30, "")
    pool.apply_async(print, ["a"])
    pool.imap_unordered(print, "bc")
    pool.close()
    pool.join()
    assert sorted(capsys.readouterr().out.split()) == ["a", "b", "c"]


def test_a_function_may_use_an_object_that_holds_the_pool(pool):
    toolbox = SimpleNamespace(map=partial(pool.map), pool=pool, factor=2)
    assert toolbox.map(lambda x: toolbox.factor * x, [1, 2]) == [2, 4]


def test_a_callback_may_terminate_the_pool_and_the_cluster_goes_on(rc, gate):
    pool = rc.pool(initializer=int)
    waiting = pool.apply_async(wait_at, [gate])
    pool.apply_async(int, callback=lambda _: pool.terminate()).wait()
    pool.join()
    with pytest.raises(ClusterError, match="terminated"):
        waiting.get()
    assert not rc.connection.initializers.open_pools
    assert rc[:].apply_sync(int) == [0, 0]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ([0], ValueError),
        (["2"], TypeError),
        ([1, 3], TypeError),
        ([1, None, (), 0], ValueError),
    ],
)
def test_bad_arguments_are_refused(arguments, error):
    with pytest.raises(error):
        Pool(*arguments)


def test_workers_are_replaced_and_nothing_is_left(temporary):
    def initialize(value):
        os.environ["VALUE"] = value

    def identify(_):
        return os.getpid(), os.environ["VALUE"]

    with Pool(1, initialize, ["set"], maxtasksperchild=2) as pool:
        found = pool.map(identify, range(4), 1)
        large = pool.apply_async(np.ones, [1_000_000])
        large.wait()
        with pytest.raises(EngineError):
            pool.apply(os._exit, [1])
    assert [len(list(same)) for _, same in itertools.groupby(found)] == [2, 2]
    assert {value for _, value in found} == {"set"}
    assert large.get().sum() == 1_000_000
    assert not list(temporary.iterdir())


def test_workers_are_named_and_numbered_before_their_initializer_runs(temporary):
    def initialize():
        process = multiprocessing.current_process()
        os.environ["WORKER"] = f"{process.name} {process._identity}"

    with Pool(1, initialize, maxtasksperchild=1) as pool:
        found = [pool.apply(os.getenv, ["WORKER"]) for _ in range(2)]
    assert found == ["PoolWorker-1 (1,)", "PoolWorker-2 (2,)"]


def test_a_failed_initializer_raises_its_error(temporary):
    with pytest.raises(ZeroDivisionError):
        Pool(1, divmod, (1, 0))
    assert not list(temporary.iterdir())


def test_a_dropped_pool_finishes_its_work_and_ends(temporary):
    pool = Pool(1)
    results, jobs = pool.imap(abs, [-1, -2]), pool._jobs
    with pytest.warns(ResourceWarning, match="unclosed"):  # noqa: PT031
        del pool
        # Without the GIL, the thread that made an object frees it, but not while it is blocked.
        while not jobs.is_closed:
            time.sleep(0.01)
        jobs.join()
    assert list(results) == [1, 2]
    assert not list(temporary.iterdir())


SCRIPT = """
import time
from parallelz import Pool

def initialize(value):
    global offset
    offset = value

def hold(number):
    time.sleep(0.3)  # the program waits by then; the next test interrupts it earlier
    print("running", flush=True)
    time.sleep(600)

first, second = Pool(1, initialize, [10]), Pool(1, initialize, [20])
try:
    first.map(hold, range(3))
except KeyboardInterrupt:
    print([pool.apply(lambda x: x + offset, [1]) for pool in (first, second)])
second.apply_async(time.sleep, [600])
"""


@pytest.mark.slow
@pytest.mark.posix(reason="it uses process groups")
def test_a_script_needs_no_guard_survives_ctrl_c_and_exits_at_once(tmp_path):
    script = tmp_path / "script.py"
    script.write_text(SCRIPT)
    with subprocess.Popen(
        [sys.executable, "-u", script],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        assert process.stdout.readline() == "running\n"
        os.killpg(process.pid, signal.SIGINT)
        out, err = process.communicate(timeout=TIMEOUT_S)
    assert (out.splitlines()[-1], process.returncode) == ("[11, 21]", 0)
    assert "exits before 1 task of its pool finished" in err


def test_ctrl_c_just_after_the_submission_cancels_the_call(rc, monkeypatch):
    def interrupt(*args):
        raise KeyboardInterrupt

    with rc.pool() as pool:
        with monkeypatch.context() as patch:
            patch.setattr("parallelz.client.view_pool.jobs.Jobs.add", interrupt)
            with pytest.raises(KeyboardInterrupt):
                pool.map(time.sleep, [600] * 3)
        assert rc.wait(timeout=TIMEOUT_S)


def test_the_seed_of_the_view_is_not_ignored_silently(rc):
    with rc.pool() as pool:
        pool.view.seed = 1
        with pytest.raises(ValueError, match="would ignore the seed"):
            pool.map(abs, [1])


def test_a_closed_pool_finishes_the_tasks_of_its_view(gate):
    with Pool(1) as pool:
        result = pool.view.map_async(wait_at, [gate] * 2)
        pool.close()
        gate.touch()
        pool.join()
        assert result.get() == [None] * 2
