"""Futures: none is lost, and none keeps a result from being let go."""

from __future__ import annotations

import gc
import queue
import signal
import sys
import threading
import time
import weakref
from collections.abc import Callable
from concurrent.futures import BrokenExecutor, wait
from contextlib import suppress

import pytest
from helpers_client import TIMEOUT_S, ThreadCluster

from parallelz import Client, LoadBalancedView, SerializationError
from parallelz.system.processes.own_signals import signal_main_thread

unpickling = threading.Event()


def pause(seconds: float) -> str:
    unpickling.set()
    time.sleep(seconds)
    return "done"


class Slow:
    """Takes a while to unpickle, as something large does."""

    def __reduce__(self) -> tuple[Callable[[float], str], tuple[float]]:
        return pause, (0.05,)


class Exits:
    """Ends whoever unpickles it."""

    def __reduce__(self) -> tuple[Callable[[int], object], tuple[int]]:
        return sys.exit, (1,)


class Large:
    """Can be referred to weakly."""


def make(_: int) -> Large:
    return Large()


unpickled: list[weakref.ref[Large]] = []


def _unpickle() -> Large:
    made = Large()
    unpickled.append(weakref.ref(made))
    return made


class Tracked:
    """Arrives as a `Large` that is noted in `unpickled`."""

    def __reduce__(self) -> tuple[Callable[[], Large], tuple[()]]:
        return _unpickle, ()


def make_or_fail(fails: bool) -> Tracked:
    if fails:
        raise ValueError("diverged")
    return Tracked()


def fit() -> None:
    raise ValueError("no data")


@pytest.mark.parametrize("kind", ["future", "imap"])
def test_ctrl_c_while_a_result_is_unpickled_leaves_it(
    cluster: ThreadCluster, lv: LoadBalancedView, kind: str
) -> None:

    def interrupt() -> None:
        time.sleep(0.05)  # the main thread comes to wait, and then is the one to unpickle
        for engine in cluster.engines:
            engine.go_on()
        assert unpickling.wait(TIMEOUT_S)
        signal_main_thread(signal.SIGINT)

    unpickling.clear()
    for engine in cluster.engines:
        engine.hold()
    future = lv.executor.submit(Slow)
    results = lv.imap(lambda _: Slow(), [1])
    interrupter = threading.Thread(target=interrupt)

    def take() -> None:
        interrupter.start()
        future.result() if kind == "future" else next(results)
        time.sleep(TIMEOUT_S)  # another thread has unpickled it

    with pytest.raises(KeyboardInterrupt):
        take()
    interrupter.join()
    assert wait([future], TIMEOUT_S).done
    assert future.result() == next(results) == "done"


def test_a_result_that_exits_is_an_error_and_the_next_one_comes(lv: LoadBalancedView) -> None:
    executor = lv.executor
    futures = [executor.submit(kind) for kind in (Exits, Slow)]
    assert wait(futures, TIMEOUT_S).not_done == set()
    assert isinstance(futures[0].exception(), SerializationError)
    with pytest.raises(SerializationError, match="SystemExit"):
        lv.apply_sync(Exits)


def test_a_callback_that_exits_does_not_keep_others_from_being_called(
    lv: LoadBalancedView, caplog: pytest.LogCaptureFixture
) -> None:
    is_called = threading.Event()
    result = lv.apply_async(abs, 1)
    result.wait()
    result.add_done_callback(lambda _: sys.exit())
    result.add_done_callback(lambda _: is_called.set())
    assert is_called.wait(TIMEOUT_S)
    assert "SystemExit" in caplog.text


class Remote:
    """Frees something on an engine when the garbage collector finds it."""

    def __init__(self, view: LoadBalancedView, errors: list[Exception]) -> None:
        self.itself = self
        self.view = view
        self.errors = errors

    def __del__(self) -> None:
        try:
            self.view.apply_sync(abs, 1)
        except RuntimeError as error:
            self.errors.append(error)


def test_a_destructor_in_the_thread_that_receives_results_does_not_wait_for_one(
    cluster: ThreadCluster, lv: LoadBalancedView
) -> None:
    errors: list[Exception] = []
    for engine in cluster.engines:
        engine.hold()
    result = lv.apply_async(pause, 0.0)
    assert result._submission is not None
    collected: queue.SimpleQueue[int] = queue.SimpleQueue()
    result._submission.watch(lambda _: collected.put(gc.collect()))
    gc.collect()  # so that no automatic collection finds it first, in this thread
    Remote(lv, errors)
    for engine in cluster.engines:
        engine.go_on()
    assert result.get(TIMEOUT_S) == "done"
    collected.get(timeout=TIMEOUT_S)  # the result is there before its watchers have run
    assert "use apply_async there" in str(*errors)


@pytest.mark.slow
@pytest.mark.parametrize("chunksize", [1, 2])
def test_who_reads_results_one_by_one_has_one_at_a_time(
    lv: LoadBalancedView, chunksize: int
) -> None:
    for results in (
        lv.executor.map(make, range(4), chunksize=chunksize),
        lv.imap(make, range(4), chunksize=chunksize),
    ):
        for result in results:
            reference = weakref.ref(result)
            del result
            gc.collect()
            assert reference() is None


@pytest.mark.parametrize("fails", [[False, False, True], [False, True, True]])
def test_a_blocking_map_that_fails_frees_its_results_without_the_garbage_collector(
    lv: LoadBalancedView, fails: list[bool]
) -> None:
    unpickled.clear()
    gc.disable()
    try:
        with suppress(ValueError):
            lv.map_sync(make_or_fail, fails, chunksize=1)
        assert [reference() for reference in unpickled] == [None] * fails.count(False)
    finally:
        gc.enable()


def test_an_error_names_the_function(lv: LoadBalancedView) -> None:
    assert ":fit] ValueError: no data" in str(lv.executor.submit(fit).exception(TIMEOUT_S))


def test_the_executor_knows_its_view(rc: Client, lv: LoadBalancedView) -> None:
    assert lv.executor.view is lv
    assert rc.executor(0).view.apply_sync(abs, -1) == 1


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_bug_in_the_thread_of_the_client_ends_futures(
    cluster: ThreadCluster, rc: Client
) -> None:
    def fail(now_s: float) -> float:
        raise AssertionError("a bug")

    for engine in cluster.engines:
        engine.hold()
    future = rc.executor().submit(abs, -1)
    rc.connection.pump._tick = fail
    rc.connection.pump.nudge()
    assert wait([future], TIMEOUT_S).not_done == set()
    with pytest.raises(BrokenExecutor, match="thread has failed"):
        future.result()
