"""Ctrl-C, and other signals whose handlers raise exceptions, while a call waits."""

from __future__ import annotations

import gc
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType

import joblib
import pytest
from helpers_gate import wait_at

from parallelz import AsyncResult, Client, DirectView, LoadBalancedView, interactive
from parallelz.system.processes.own_signals import signal_self

pytestmark = pytest.mark.process

TIMEOUT_S = 20.0
WAITING = {"get", "result", "_retrieve"}  # of an AsyncResult, a future, and joblib


@pytest.fixture
def pipe(tmp_path: Path) -> Path:
    """Return a pipe that tasks open when they run."""
    path = tmp_path / "pipe"
    os.mkfifo(path)
    return path


@interactive  # so that it is sent: engines cannot import this module
def run_long(pipe: Path) -> str:
    pipe.open("w").close()
    wait_at(pipe.with_name("gate"))
    return "done"


def functions_of_main_thread() -> set[str]:
    """Return the names of the Python functions that the main thread is in."""
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    return {each.f_code.co_name for each, _ in traceback.walk_stack(frame)}


def interrupted(pipe: Path, call: Callable[[], object]) -> str:
    """Press Ctrl-C when the call waits for a task; return what the KeyboardInterrupt notes."""

    def press() -> None:
        pipe.open().close()
        while WAITING.isdisjoint(functions_of_main_thread()):
            time.sleep(0.001)
        signal_self(signal.SIGINT)

    thread = threading.Thread(target=press, daemon=True)
    thread.start()
    with pytest.raises(KeyboardInterrupt) as info:
        call()
    thread.join()
    return "\n".join(getattr(info.value, "__notes__", []))


@pytest.mark.posix(reason="it uses a named pipe")
def test_a_call_that_blocks_cancels_its_tasks_and_the_engines_keep_their_names(
    rc: Client, dv: DirectView, lv: LoadBalancedView, pipe: Path
) -> None:
    dv["kept"] = 1
    lv.register_joblib_backend()

    def wait_in_block() -> None:
        with lv.executor as executor:
            futures = [executor.submit(run_long, pipe) for _ in range(6)]
            futures[0].result()

    jobs = [joblib.delayed(run_long)(pipe) for _ in range(6)]
    for call in (
        lambda: lv.map_sync(run_long, [pipe] * 6),
        lambda: dv.apply_sync(run_long, pipe),
        lambda: rc.apply(run_long, [pipe], block=True),
        lambda: joblib.Parallel(backend="parallelz")(jobs),
        wait_in_block,
    ):
        interrupted(pipe, call)
        assert dv.pull("kept", block=False).get(TIMEOUT_S) == [1, 1]


@interactive
def import_and_stay(directory: Path, name: str) -> None:
    import importlib
    import sys
    import time

    sys.path.append(str(directory))
    importlib.import_module(name)
    time.sleep(60.0)


@pytest.mark.parametrize("ends", ["interrupt", "cancel"])
@pytest.mark.posix(reason="it uses a named pipe")
def test_an_interrupt_waits_until_an_installed_package_is_imported(
    rc: Client, pipe: Path, ends: str
) -> None:
    """After half an import, many packages cannot be imported again, for any later task."""
    directory = pipe.parent / "site-packages"
    directory.mkdir()
    (directory / f"slow_{ends}.py").write_text(
        f"import time\nopen({str(pipe)!r}, 'w').close()\ntime.sleep(0.5)\nwhole = True\n"
    )
    result = rc[0].apply_async(import_and_stay, directory, f"slow_{ends}")
    pipe.open().close()
    if ends == "interrupt":
        rc.interrupt(0)
    else:
        rc.cancel(result, grace=TIMEOUT_S)
    assert result.exception(TIMEOUT_S) is not None
    assert rc[0].apply_sync(eval, f"__import__('sys').modules['slow_{ends}'].whole")


@pytest.mark.posix(reason="it uses a named pipe")
def test_a_result_that_is_waited_for_is_left_alone(lv: LoadBalancedView, pipe: Path) -> None:
    results = []

    def submit_and_wait() -> None:
        results.append(lv.apply_async(run_long, pipe))
        results[0].get()

    assert "cancel()" in interrupted(pipe, submit_and_wait)
    pipe.with_name("gate").touch()
    assert results[0].get(TIMEOUT_S) == "done"


def when_called(names: dict[str, Callable[[], object]], call: Callable[[], object]) -> str:
    """Interrupt a call, and do something whenever this thread enters one of these functions.

    Return what the KeyboardInterrupt notes.
    """

    def look(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and (action := names.pop(frame.f_code.co_name, None)):
            action()

    sys.setprofile(look)
    try:
        with pytest.raises(KeyboardInterrupt) as info:
            call()
    finally:
        sys.setprofile(None)
    return "\n".join(getattr(info.value, "__notes__", []))


def ctrl_c() -> None:
    signal.raise_signal(signal.SIGINT)


def test_tasks_are_cancelled_whose_submission_is_interrupted(
    rc: Client, dv: DirectView, lv: LoadBalancedView
) -> None:
    for call in (
        lambda: lv.apply_async(abs, 1),
        lambda: lv.map_async(abs, range(1000)),
        lambda: dv.apply_async(abs, 1),
        lambda: dv.scatter("a", range(4), block=False),
    ):
        assert "cancelled" in when_called({"expect": ctrl_c}, call)
        assert rc.wait(timeout=TIMEOUT_S)


def test_ctrl_c_ends_only_what_the_main_thread_waits_for(
    lv: LoadBalancedView, tmp_path: Path
) -> None:
    result = lv.apply_async(wait_at, tmp_path / "gate")
    ended: list[object] = []
    thread = threading.Thread(target=lambda: ended.append(result.exception(TIMEOUT_S)))
    thread.start()
    when_called({"_became_driver": ctrl_c, "release": lambda: thread.join(0.2)}, result.get)
    (tmp_path / "gate").touch()
    thread.join()
    assert ended == [None]


class OutOfTime(Exception):
    """What a program raises that limits the time of a call with `signal.setitimer`."""


@pytest.fixture
def within() -> Iterator[Callable[[float, Callable[[], object]], bool]]:
    """Return a function that calls another one for so many seconds at most."""

    def give_up(_: int, __: FrameType | None) -> None:
        raise OutOfTime

    def call_within(limit_s: float, function: Callable[[], object]) -> bool:
        try:
            # Python ignores what a handler raises in a callback of a weak reference. So get rid
            # of what earlier tests have left, and raise it again after a second.
            gc.collect()
            signal.setitimer(signal.ITIMER_REAL, limit_s, 1.0)
            function()
            signal.setitimer(signal.ITIMER_REAL, 0.0)
        except OutOfTime:
            signal.setitimer(signal.ITIMER_REAL, 0.0)
            return False
        return True

    before = signal.signal(signal.SIGALRM, give_up)
    yield call_within
    signal.setitimer(signal.ITIMER_REAL, 0.0)
    signal.signal(signal.SIGALRM, before)


@pytest.mark.posix(reason="it uses signals that Windows lacks")
def test_no_result_is_lost_when_the_time_for_a_call_is_up(
    lv: LoadBalancedView, within: Callable[[float, Callable[[], object]], bool]
) -> None:
    interrupted_count = 0
    while interrupted_count < 10:
        result = lv.map_async(abs, range(100_000))
        limit_s = 0.001
        while not within(limit_s, result.get):
            limit_s *= 1.2
            interrupted_count += 1
        assert result.get(TIMEOUT_S) == list(range(100_000))


@pytest.mark.posix(reason="it uses signals that Windows lacks")
def test_all_calls_that_returned_have_submitted_their_tasks_when_the_time_is_up(
    rc: Client, lv: LoadBalancedView, within: Callable[[float, Callable[[], object]], bool]
) -> None:
    results: list[AsyncResult] = []

    def submit() -> None:
        while True:
            results.append(lv.apply_async(abs, len(results)))

    for _ in range(50):
        assert not within(0.004, submit)
    assert [result.get(TIMEOUT_S) for result in results] == list(range(len(results)))
    assert rc.wait(timeout=TIMEOUT_S)


@pytest.mark.posix(reason="it uses signals that Windows lacks")
def test_a_signal_handler_may_use_the_client_at_any_moment(lv: LoadBalancedView) -> None:
    results: list[tuple[int, AsyncResult]] = []

    def submit_too(_: int, __: FrameType | None) -> None:
        results.append((-7, lv.apply_async(abs, -7)))
        signal.setitimer(signal.ITIMER_REAL, 0.0005)

    before = signal.signal(signal.SIGALRM, submit_too)
    signal.setitimer(signal.ITIMER_REAL, 0.0005)
    try:
        results += ((number, lv.apply_async(abs, number)) for number in range(5_000))
    finally:
        signal.signal(signal.SIGALRM, signal.SIG_IGN)  # or it would set the timer once more
        signal.setitimer(signal.ITIMER_REAL, 0.0)
        signal.signal(signal.SIGALRM, before)
    assert len(results) > 5_010
    assert all(result.get(TIMEOUT_S) == abs(number) for number, result in results)


@pytest.mark.posix(reason="it uses signals that Windows lacks")
def test_a_blocking_call_cancels_its_tasks_when_its_time_is_up(
    rc: Client, lv: LoadBalancedView, within: Callable[[float, Callable[[], object]], bool]
) -> None:
    assert not within(0.3, lambda: lv.apply_sync(time.sleep, 60.0))
    assert rc.wait(timeout=TIMEOUT_S)


@pytest.mark.posix(reason="it uses signals that Windows lacks")
def test_a_handler_that_only_takes_a_note_does_not_end_the_wait(
    lv: LoadBalancedView, tmp_path: Path
) -> None:
    def note(number: int, _: FrameType | None) -> None:
        noted.append(number)
        (tmp_path / "gate").touch()

    noted: list[int] = []
    before = signal.signal(signal.SIGUSR1, note)
    try:
        result = lv.apply_async(wait_at, tmp_path / "gate")
        timer = threading.Timer(0.1, os.kill, (os.getpid(), signal.SIGUSR1))
        timer.start()
        assert result.get(TIMEOUT_S) is None
        timer.join()
        assert noted == [signal.SIGUSR1]
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.filterwarnings("ignore:.*multi-threaded, use of fork:DeprecationWarning")
@pytest.mark.posix(reason="it forks")
def test_a_process_that_another_thread_forks_during_a_wait_has_the_usual_handlers(
    lv: LoadBalancedView, tmp_path: Path
) -> None:
    statuses: list[int] = []

    def fork() -> None:
        while "_wait" not in functions_of_main_thread():
            time.sleep(0.001)
        pid = os.fork()
        if not pid:
            os._exit(signal.getsignal(signal.SIGINT) is not signal.default_int_handler)
        statuses.append(os.waitpid(pid, 0)[1])
        (tmp_path / "gate").touch()

    result = lv.apply_async(wait_at, tmp_path / "gate")
    thread = threading.Thread(target=fork)
    thread.start()
    result.get()
    thread.join()
    assert statuses == [0]
