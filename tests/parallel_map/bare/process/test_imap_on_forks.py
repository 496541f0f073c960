"""The bare forks of an `imap` go on working, and end, whatever the loop does meanwhile."""

import atexit
import contextlib
import dataclasses
import gc
import os
import signal
import sys
import time
import tracemalloc
from functools import partial

import numpy as np
import psutil
import pytest
from helpers_gate import wait_at
from helpers_variants import NEEDS_FORKS
from helpers_web_service import defined

import parallelz
from parallelz.display.progress import Bar
from parallelz.parallel_map.bare import crew, display
from parallelz.serialize import payload
from parallelz.serialize.map_data import repeats

pytestmark = [pytest.mark.process, *NEEDS_FORKS]
bare = pytest.mark.usefixtures("no_cluster")

TIMEOUT_S = 120
imap = partial(parallelz.imap, n=1, progress=False)


def wait_until(condition):
    give_up_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < give_up_s
        time.sleep(0.005)


def is_dead(pid):
    with contextlib.suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    return True


@bare
def test_the_successor_of_a_crashed_worker_has_the_variables_of_the_call():
    names = defined("import os\ndef read(k): return os._exit(1) if k == 9 else level", level=0)
    found = []
    for result in imap(names["read"], (k for k in range(20)), return_exceptions=True):
        found.append(result)
        names["level"] += 1
    assert isinstance(found.pop(9), parallelz.EngineError)
    assert found == [0] * 19


@bare
def test_a_crashed_worker_is_replaced_while_the_loop_is_busy(tmp_path):
    def work(k):
        if k == 1:
            wait_at(tmp_path / "gate")
            os._exit(1)
        (tmp_path / str(k)).touch()

    with imap(work, range(3), return_exceptions=True) as results:
        next(results)
        (tmp_path / "gate").touch()
        wait_until((tmp_path / "2").exists)


@bare
def test_a_crash_names_the_item_of_a_generator():
    with pytest.raises(parallelz.EngineError) as raised:
        list(imap(lambda name: name == "vega" and os._exit(1), (k for k in ["sun", "vega"])))
    assert "'vega'" in " ".join([str(raised.value), *raised.value.__notes__])


@bare
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_a_worker_that_is_ended_between_tasks_is_replaced(number):
    todo, pids = [0], []
    for pid in imap(lambda _: os.getpid(), iter(todo)):
        pids.append(pid)
        if len(todo) < 5:
            wait_until(lambda pid=pid: psutil.Process(pid).status() == psutil.STATUS_SLEEPING)
            os.kill(pid, number)
            wait_until(partial(is_dead, pid))
            todo.append(0)
    assert len({*pids}) == 5


@pytest.mark.filterwarnings("ignore:engine . on .* is set aside")
def test_one_broken_worker_does_not_use_up_the_retries(tmp_path):
    def work(k):
        with contextlib.suppress(FileExistsError):
            (tmp_path / "broken").symlink_to(str(os.getpid()))
        if os.readlink(tmp_path / "broken") == str(os.getpid()):
            raise OSError("this worker has lost its device")
        time.sleep(0.02)
        return k

    assert [*imap(work, range(10), n=2, retries=2)] == [*range(10)]


@bare
def test_a_task_leaves_no_alarm_that_could_end_a_waiting_worker():
    assert {*imap(lambda _: signal.alarm(100), (k for k in range(50)))} == {0}


@bare
@pytest.mark.parametrize("ordered", [True, False])
def test_quick_results_do_not_wait_for_a_long_task_of_their_worker(tmp_path, ordered):
    def work(k):
        return wait_at(tmp_path / "gate") if k == 200 else [k]

    with imap(work, range(202), ordered=ordered) as results:
        assert [next(results) for _ in range(200)] == [[k] for k in range(200)]


@bare
def test_the_output_of_a_task_comes_just_before_its_result(capsys, monkeypatch):
    def work(k):
        print("task", k)
        time.sleep(0.01)  # so that some are running at an update of the display
        return k

    monkeypatch.setattr(display, "LIVE_AFTER_S", TIMEOUT_S)
    for k in imap(work, range(40), n=2):
        print("loop", k)
    assert capsys.readouterr().out == "".join(f"task {k}\nloop {k}\n" for k in range(40))


@bare
@pytest.mark.filterwarnings("ignore:.*multi-threaded, use of fork")
def test_the_end_does_not_wait_for_a_fork_of_the_loop():
    child = 0
    try:
        for _ in imap(abs, (k for k in range(9))):
            if not child and not (child := os.fork()):
                time.sleep(2 * TIMEOUT_S)
                os._exit(0)
        assert not is_dead(child)
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)


@pytest.mark.parametrize("is_busy", [False, True])
def test_workers_run_their_exit_handlers_after_a_break(back_end, tmp_path, is_busy):
    def work(k):
        if k == 0:
            atexit.register((tmp_path / "saved").touch)
        elif is_busy:
            (tmp_path / "busy").touch()
            wait_at(tmp_path / "never")

    for _ in imap(work, range(3)):
        wait_until(lambda: not is_busy or (tmp_path / "busy").exists())
        break
    assert (tmp_path / "saved").exists()


@bare
@pytest.mark.usefixtures("no_time_to_finish")
def test_a_worker_exits_if_its_task_catches_the_interrupt(tmp_path, monkeypatch):
    def work(k):
        if k == 0:
            wait_at(tmp_path / "busy")
            raise LookupError
        with contextlib.suppress(KeyboardInterrupt):
            (tmp_path / "busy").touch()
            wait_at(tmp_path / "never")

    monkeypatch.setattr(crew, "GRACE_S", TIMEOUT_S)
    began_s = time.monotonic()
    with pytest.raises(LookupError):
        list(imap(work, range(2), n=2))
    assert time.monotonic() - began_s < TIMEOUT_S


@bare
def test_small_objects_do_not_take_the_slow_pickler(monkeypatch):
    @dataclasses.dataclass
    class Star:
        mass: int

    calls, dump = [], payload.dump
    monkeypatch.setattr(payload, "dump", lambda *a, **k: calls.append(1) or dump(*a, **k))
    assert sum(imap(lambda star: star.mass, map(Star, range(200)))) == sum(range(200))
    assert len(calls) < 10


@bare
def test_a_generator_of_numbers_does_not_make_the_program_index_a_large_table():
    source = "def uses(k): return table[k][0]\ndef ignores(k): return k"
    names = defined(source, table={k: [k] for k in range(50_000)})

    def peak_bytes(name):
        tracemalloc.start()
        try:
            assert sum(imap(names[name], (k for k in range(5)))) == 10
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    list(imap(names["uses"], (k for k in range(5))))  # for the imports
    assert peak_bytes("uses") < peak_bytes("ignores") + 1_500_000


@bare
def test_items_that_each_bring_one_large_table_get_a_notice(monkeypatch, capsys):
    monkeypatch.setattr(repeats, "BYTES_MAX", 1_000_000)
    table = [1.0] * 20_000
    cells = [[[[[[table]]]], k] for k in range(20)]
    assert sum(imap(lambda cell: cell[0][0][0][0][0][cell[1]], cells)) == 20
    assert "The items of this map share" in capsys.readouterr().err


@bare
@pytest.mark.parametrize("size", [3, 20_000])
def test_the_loop_may_change_an_array_that_a_chunk_returns_twice(size):
    empty = np.zeros(size)
    for each in imap(lambda _: empty, range(6), chunksize=3):
        assert not each.any()
        each += 1


@bare
def test_the_bar_has_the_total_of_a_list(monkeypatch):
    totals, start = [], Bar.__init__

    def note_total(bar, total, *args, **options):
        totals.append(total)
        start(bar, total, *args, **options)

    monkeypatch.setattr(Bar, "__init__", note_total)
    list(imap(time.sleep, [0.1] * 7, progress=True))
    assert totals == [7]


@bare
@pytest.mark.parametrize("skipped_count", range(12))
def test_ctrl_c_at_the_start_of_an_imap_leaves_no_worker(skipped_count):
    """It comes at one of the lines of `imap.py`, counted from the last that the call runs."""

    def start(lines_max):
        def trace(frame, event, _):
            if frame.f_globals["__name__"] != parallelz.imap.__module__:
                return None
            if event == "line" and os.getpid() == pid:
                lines.append(frame.f_lineno)
                if len(lines) == lines_max:
                    raise KeyboardInterrupt
            return trace

        gc.collect()  # or the `__del__` of earlier results might add its lines
        lines.clear()
        tracer = sys.gettrace()
        sys.settrace(trace)
        try:
            return imap(time.sleep, [TIMEOUT_S])
        finally:
            sys.settrace(tracer)

    lines, pid, before = [], os.getpid(), psutil.Process().children()
    start(None).close()
    with pytest.raises(KeyboardInterrupt) as caught:
        start(len(lines) - skipped_count)
    assert psutil.Process().children() == before, caught  # while its traceback lives


def test_results_whose_creation_was_interrupted_can_be_dropped():
    results = type(imap(abs, []))
    assert results.__new__(results).__del__() is None
