"""Finds out what the threads of an engine are doing, without any change to the user's code.

A thread of the engine reads the stacks of the others, once or a hundred times per second. It
needs the GIL for that. If a call holds the GIL, the missed samples are credited to the next
one. If it holds the GIL for longer, the supervisor looks from outside; see `stack_dump`.
"""

from __future__ import annotations

import concurrent.futures.thread
import linecache
import queue
import selectors
import sys
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from itertools import dropwhile
from pathlib import Path
from types import FrameType

import msgspec

from parallelz.engine.tasks import runner
from parallelz.errors import PACKAGE_DIR
from parallelz.protocol.answers import Frame, Stack, Stacks
from parallelz.protocol.messages import StacksTaken, TakeStacks
from parallelz.serialize.modules.files import is_own_file

SAMPLE_PERIOD_S = 0.01
SAMPLES_COUNT_MAX = 3000  # a longer profile takes them less often
FRAMES_COUNT_MAX = 200  # of one stack; the middle of a deeper one is left out
TEXT_LENGTH_MAX = 200

_THREAD_FILES = (threading.__file__, concurrent.futures.thread.__file__)
# These call us, load functions, or run their own threads.
_RUNNING_US = ("IPython", "cloudpickle", "zmq")
_IMPORTS = "<frozen importlib"  # Python leaves these calls out of tracebacks, too
_WAITING_FILES = (threading.__file__, queue.__file__, selectors.__file__)

StackEntry = tuple[str, int, str]
"""File, line and function of one call on a stack."""

TRANSFER: StackEntry = ("parallelz", 0, "<reads arguments or packs a result>")
"""The activity of a task while none of its own calls is on the stack."""


def take_stacks(order: TakeStacks, report: Callable[[StacksTaken], object]) -> None:
    """Look at the other threads, and report. Call this in a thread of its own."""
    stacks = sample(order.seconds) if order.seconds > 0 else snapshot()
    report(StacksTaken(order.request_key, msgspec.msgpack.encode(stacks)))


def snapshot() -> Stacks:
    """Return the current stacks of the threads of this process."""
    table = StackTable()
    for thread, calls in _current():
        table.add(thread, calls, 0.0)
    return table.stacks()


def sample(seconds: float) -> Stacks:
    """Return where the threads of this process spend this time.

    Other threads than the main one count only while they do not wait for something.
    """
    table = StackTable()
    period_s = max(SAMPLE_PERIOD_S, seconds / SAMPLES_COUNT_MAX)
    begin_s = seen_s = time.monotonic()
    while seen_s < begin_s + seconds:
        time.sleep(period_s)
        now_s = time.monotonic()
        for thread, calls in _current():
            if not (thread and calls[-1][0] in _WAITING_FILES):
                table.add(thread, calls, now_s - seen_s)
        seen_s = now_s
    return table.stacks(seen_s - begin_s)


def _current() -> list[tuple[str, list[StackEntry]]]:
    """Return the name and the calls of each thread that runs code of the user."""
    main_id, own_id = threading.main_thread().ident, threading.get_ident()
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    found = []
    for ident, frame in sys._current_frames().items():
        if ident == own_id:
            continue
        is_main = ident == main_id
        calls = calls_in_task(_calls(frame)) if is_main else _calls_in_thread(_calls(frame))
        if calls:
            found.append(("" if is_main else names.get(ident, f"thread {ident}"), calls))
    return found


def _calls(innermost: FrameType) -> list[StackEntry]:
    calls = []
    for frame, line in traceback.walk_stack(innermost):
        name = frame.f_code.co_qualname.rpartition("<locals>.")[2]
        calls.append((frame.f_code.co_filename, line or 0, name))
    return calls[::-1]


def calls_in_task(calls: Sequence[StackEntry]) -> list[StackEntry]:
    """Return the calls that a task has made, from all calls of the main thread."""
    rest = list(dropwhile(lambda call: call[0] != runner.__file__, calls))
    return (_without_ours(rest) or [TRANSFER]) if rest else []


def _calls_in_thread(calls: Sequence[StackEntry]) -> list[StackEntry]:
    """Return the stack of a thread; empty if it is not one of the user's threads."""
    rest = list(dropwhile(lambda call: call[0] in _THREAD_FILES, calls))
    return _without_ours(rest) if rest and _without_ours(rest[:1]) else []


def _without_ours(calls: Sequence[StackEntry]) -> list[StackEntry]:
    """Leave out the calls of parallelz and of imports, and the outermost ones that run us."""
    modules = filter(None, map(sys.modules.get, _RUNNING_US))
    outer = (PACKAGE_DIR, *(str(Path(module.__file__ or "").parent) for module in modules))
    rest = dropwhile(lambda call: call[0].startswith((*outer, _IMPORTS)), calls)
    return [call for call in rest if not call[0].startswith((PACKAGE_DIR, _IMPORTS))]


class StackTable:
    """Collects stacks. Equal ones become one, with the sum of their times."""

    def __init__(self) -> None:
        self._places: dict[StackEntry, int] = {}
        self._seconds: dict[tuple[str, tuple[int, ...]], float] = {}

    def add(self, thread: str, calls: Sequence[StackEntry], seconds: float) -> None:
        """Add the time that a thread spent in one stack."""
        if len(calls) > FRAMES_COUNT_MAX:
            half = FRAMES_COUNT_MAX // 2
            calls = [*calls[:half], *calls[-half:]]
        places = tuple(self._places.setdefault(call, len(self._places)) for call in calls)
        key = (thread, places)
        self._seconds[key] = self._seconds.get(key, 0.0) + seconds

    def stacks(self, span_s: float = 0.0, remark: str = "") -> Stacks:
        """Return everything that was added."""
        return Stacks(
            [_frame(*call) for call in self._places],
            [
                Stack(thread, list(places), seconds)
                for (thread, places), seconds in self._seconds.items()
            ],
            span_s,
            remark,
        )


def _frame(file: str, line: int, function: str) -> Frame:
    text = linecache.getline(file, line).strip()[:TEXT_LENGTH_MAX]
    is_own = is_own_file(file) or (file.startswith("<") and not file.startswith("<frozen"))
    return Frame(file, line, function, text, is_own and not file.startswith(PACKAGE_DIR))
