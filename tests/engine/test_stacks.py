"""What an engine reports about its threads, and its supervisor about it."""

from __future__ import annotations

import sys
import threading
import traceback

import pytest

from parallelz.engine.stacks import RUNNER, StackTable, parse_dump, sample, snapshot
from parallelz.engine.tasks import runner
from parallelz.serialize import payload
from parallelz.worker.task_stack import COMPILED, TRANSFER, calls_in_task

TIMEOUT_S = 30

DUMP = f"""\
Stack (most recent call first):
  File "/home/ada/fit.py", line 12 in solve
  File "/home/ada/fit.py", line 30 in fit
  File "{runner.__file__}", line 210 in _call
  File "/usr/bin/ipenginez", line 8 in <module>
"""


def _wait_for(begun: threading.Event, end: threading.Event) -> None:
    begun.set()
    end.wait(TIMEOUT_S)


def _count(begun: threading.Event, end: list[None]) -> None:
    begun.set()
    while not end:  # who is found in a method of an event is thought to wait for it
        sum(range(100))


def _is_setting(thread: threading.Thread) -> bool:
    """Return whether a thread is still at its line ``begun.set()``."""
    frames = traceback.extract_stack(sys._current_frames()[thread.ident])
    return any(frame.line == "begun.set()" for frame in frames)


def test_threads_of_the_user_are_seen_and_waiting_ones_are_not_profiled() -> None:
    begun, end = (threading.Event(), threading.Event()), threading.Event()
    end_count: list[None] = []
    threads = [
        threading.Thread(target=_wait_for, args=(begun[0], end), name="_wait_for"),
        threading.Thread(target=_count, args=(begun[1], end_count), name="_count"),
    ]
    for thread in threads:
        thread.start()
    for event in begun:
        assert event.wait(TIMEOUT_S)
    try:
        while any(_is_setting(thread) for thread in threads):
            end.wait(0.01)
        seen, spent = snapshot(), sample(0.05)
    finally:
        end.set()
        end_count.append(None)
        for thread in threads:
            thread.join()
    ours = {thread.name for thread in threads}  # pytest has others
    assert ours & {stack.thread for stack in seen.stacks} == ours
    waiting = next(stack for stack in seen.stacks if stack.thread == "_wait_for")
    frame = seen.frames[waiting.frames[0]]
    assert (frame.function, frame.text, frame.is_own) == (
        "_wait_for",
        "end.wait(TIMEOUT_S)",
        True,
    )
    assert ours & {stack.thread for stack in spent.stacks} == {"_count"}
    counted_s = sum(stack.seconds for stack in spent.stacks if stack.thread == "_count")
    assert counted_s == pytest.approx(spent.span_s)


def test_calls_of_a_task_begin_behind_those_of_parallelz() -> None:
    ours = ("/bin/ipenginez", 1, "<module>"), (runner.__file__, 5, "_call")
    assert calls_in_task([*ours, ("/fit.py", 3, "fit")], RUNNER) == [("/fit.py", 3, "fit")]
    assert calls_in_task(ours, RUNNER) == [COMPILED]
    assert calls_in_task([*ours, (payload.__file__, 7, "load")], RUNNER) == [TRANSFER]
    assert calls_in_task([*ours, (runner.__file__, 7, "Runner.succeed")], RUNNER) == [TRANSFER]
    inner = ("<frozen importlib._bootstrap>", 1, "_load"), (runner.__file__, 9, "run")
    assert calls_in_task([*ours, ("/fit.py", 3, "fit"), *inner], RUNNER) == [
        ("/fit.py", 3, "fit")
    ]
    assert calls_in_task([("/waits.py", 1, "for_messages")], RUNNER) == []


def test_dump_of_an_engine_that_holds_the_gil_is_read() -> None:
    stacks = parse_dump(DUMP.encode(), "it holds the GIL")
    assert stacks.remark == "it holds the GIL"
    assert [(frame.function, frame.line) for frame in stacks.frames] == [
        ("fit", 30),
        ("solve", 12),
    ]


def test_dump_that_was_cut_or_damaged_is_read_as_far_as_possible() -> None:
    deep = DUMP.partition(f'  File "{runner.__file__}')[0] + "  ...\n"
    assert len(parse_dump(deep.encode(), "").frames) == 2
    assert parse_dump(b"\0\0\0  File", "").stacks == []


def test_equal_stacks_become_one_and_deep_ones_lose_their_middle() -> None:
    table = StackTable()
    calls = [("/a.py", line, "recurse") for line in range(1000)]
    table.add("", calls, 0.5)
    table.add("", calls, 0.25)
    (stack,) = table.stacks().stacks
    assert stack.seconds == 0.75
    assert len(stack.frames) == 200
