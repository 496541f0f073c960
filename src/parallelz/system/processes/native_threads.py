"""The threads that compiled libraries run in this process; only for Linux (proc(5))."""

from __future__ import annotations

import contextlib
import re
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from parallelz.system.python import internals

_HARMLESS_THREADS = ("ZMQbg", "jemalloc", "polars-ooc")  # which an import may start
_EXITING_FLAG = 4  # PF_EXITING
_STACK_BYTES_MAX = 256 * 1024  # far more than the calls of an idle thread take
_SPIN_MAX_S = 0.3  # idle threads of Intel's OpenMP spin for 0.2 s before they sleep
_POLL_PERIOD_S = 0.005


def has_native_threads() -> bool:
    """Return whether there is a thread that is neither Python's nor known to be harmless."""
    return len(list(_threads())) > len(sys._current_frames())


def _threads() -> Iterator[Path]:
    for task in Path("/proc/self/task").iterdir():
        with contextlib.suppress(OSError):  # it has just ended
            flags = int((task / "stat").read_text().rpartition(")")[2].split()[6])
            is_harmless = (task / "comm").read_text().startswith(_HARMLESS_THREADS)
            if not (flags & _EXITING_FLAG or is_harmless):
                yield task


def owner_of_threads(libraries: Mapping[str, str]) -> str:
    """Return the first of these libraries that has a thread; "" if none has.

    Most threads have no name, but their stacks contain return addresses in their library.
    A thread whose stack cannot be read may belong to any library.

    Parameters
    ----------
    libraries
        Patterns for the paths of their code, by name.
    """
    lines = Path("/proc/self/maps").read_text(errors="replace").splitlines()
    mapped = {range(*(int(n, 16) for n in line.split()[0].split("-"))): line for line in lines}
    started_by_python = {
        str(each.native_id)
        for each in threading.enumerate()
        if not internals.is_foreign_thread(each) or each is threading.current_thread()
    }
    words: set[int] = set()
    for task in _threads():
        if task.name not in started_by_python:
            try:
                words.update(_stack_of(task, list(mapped)))
            except (OSError, ValueError):
                if task.exists():
                    return next(iter(libraries), "")
    for name, pattern in libraries.items():
        code = [span for span, line in mapped.items() if re.search(f" r-xp .*{pattern}", line)]
        if any(word in span for span in code for word in words):
            return name
    return ""


def _stack_of(task: Path, mapped: list[range]) -> list[int]:
    """Return where a thread is sleeping, and the words of its stack."""
    give_up_s = time.monotonic() + _SPIN_MAX_S
    while (fields := (task / "syscall").read_text().split()) == ["running"]:
        if time.monotonic() > give_up_s:
            raise TimeoutError
        time.sleep(_POLL_PERIOD_S)
    stack_pointer, program_counter = (int(each, 16) for each in fields[-2:])
    (stack,) = (span for span in mapped if stack_pointer in span)
    nbytes = min(stack.stop - stack_pointer, _STACK_BYTES_MAX)
    with open("/proc/self/mem", "rb", buffering=0) as memory:
        memory.seek(stack_pointer)
        data = memory.read(nbytes)
    return [program_counter, *memoryview(data).cast("P")]
