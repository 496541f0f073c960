"""Says why a map is slow, if its tasks are too short or the program is the bottleneck.

Each notice comes once in a program, and only after measurements show that its advice will pay.
They are not warnings, so ``-W error`` is safe.
"""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Callable, Iterator

from parallelz.serialize.map_data.copy_time import CopyTime
from parallelz.system.output.safe_writes import write_safely

SLOW_S = 2.0
"""A map that takes less time gets no notice."""

SHORT_TASK_S = 50e-6
"""If a task needs more processor time, that is due to its data, and chunks do not help."""

SAMPLE_S = 0.5
SAMPLE_COUNT = 500  # results of a lazy map that are judged together
WAITING_SHARE_MIN = 1 / 3  # below this, the input or the loop's body is the bottleneck
FUNCTION_SHARE_MAX = 0.5
RECEIVING_SHARE_MIN = 0.8

_topics: set[str] = set()


def say_once(topic: str, text: str) -> None:
    if topic not in _topics:
        _topics.add(topic)
        write_safely("stderr", f"{text}\n")


class ShortTasks:
    """In a worker, finds out whether handling the tasks takes longer than their function.

    Timing each task would slow down the shortest ones, so it times one sample of `SAMPLE_S`.
    `call` runs a task, `copy_time` times the copies of its data, and `tell` is called at most
    once, if `suggest_chunks` applies.
    """

    def __init__(
        self, call: Callable[[int], object], copy_time: CopyTime, tell: Callable[[], object]
    ) -> None:
        self._call, self._copy_time, self._tell = call, copy_time, tell
        self._sample_s = time.monotonic() + SLOW_S - SAMPLE_S  # when the sample begins
        self._is_sampling = self._is_done = False
        self._function_s = 0.0

    def next_call(self, now_s: float, task_count: int) -> Callable[[int], object]:
        """Return what runs the next tasks, after this worker has finished `task_count`."""
        if self._is_done or now_s < self._sample_s:
            return self._call
        if not self._is_sampling:
            if time.process_time() > task_count * SHORT_TASK_S:
                return self._call
            self._is_sampling, self._sample_s = True, now_s
            self._function_s = self._copy_time.lost_s
        elif (sample_s := now_s - self._sample_s) > SAMPLE_S:
            self._is_done = True
            if self._function_s - self._copy_time.lost_s < FUNCTION_SHARE_MAX * sample_s:
                self._tell()
        return self._timed_call

    def _timed_call(self, task: int) -> object:
        began_s = time.perf_counter()
        try:
            return self._call(task)
        finally:
            self._function_s += time.perf_counter() - began_s


def suggest_chunks(function_name: str, item_count: int, worker_count: int) -> None:
    """Tell the user that the tasks of this map are too short."""
    # Each worker should still get ten tasks or more, so that all finish at about the same time.
    chunksize = 1000 if item_count >= 10_000 * worker_count else 100
    say_once(
        "short tasks",
        f"The calls of {function_name} are so short that this map spends most of its time on"
        f" handling them one by one. Pass chunksize={chunksize}, or use a plain loop.",
    )


class ShortLazyTasks:
    """In the program, finds out whether a lazy map waits longer than its tasks take.

    It judges samples of `SAMPLE_COUNT` results, and none suffices alone, because the map may
    have waited for workers. `tell` is called if `suggest_chunks` applies.
    """

    def __init__(self, tell: Callable[[], object]) -> None:
        self._tell = tell
        self._count, self._lost_s, self._cpu_s = 0, 0.0, time.process_time()
        self._began_s, self._waited_s, self._work_s = time.monotonic(), 0.0, 0.0

    def add(self, count: int, waited_s: float, work_s: float) -> None:
        """Note `count` results; `waited_s` leaves out the input and the body of the loop."""
        self._count += count
        self._waited_s += waited_s
        self._work_s += work_s
        if self._count < SAMPLE_COUNT:
            return
        now_s, cpu_s = time.monotonic(), time.process_time()
        # On a busy computer, any map waits. The cluster's own work is about twice ours.
        handling_s = min(self._waited_s, 2 * (cpu_s - self._cpu_s))
        is_waiting = self._waited_s > WAITING_SHARE_MIN * (now_s - self._began_s)
        self._cpu_s = cpu_s
        if is_waiting and handling_s > self._work_s:
            self._lost_s += min(self._waited_s, SAMPLE_S)
            if self._lost_s > SLOW_S:
                self._tell()
        self._count, self._began_s, self._waited_s, self._work_s = 0, now_s, 0.0, 0.0


class Receiving:
    """In the program, times the receiving of a map's results, and says if that takes too long.

    Attributes
    ----------
    spent_s
        The time so far.
    """

    def __init__(self, function_name: str) -> None:
        self._function_name = function_name
        self._began_s, self.spent_s = time.monotonic(), 0.0

    @contextlib.contextmanager
    def timed(self) -> Iterator[None]:
        """Add the block's time, unless it has imported the class of a result."""
        began_s, module_count = time.monotonic(), len(sys.modules)
        yield
        now_s = time.monotonic()
        if len(sys.modules) == module_count:
            self.spent_s += now_s - began_s
        total_s = now_s - self._began_s
        if self.spent_s > max(SLOW_S, RECEIVING_SHARE_MIN * total_s):
            say_once(
                "receiving",
                f"Your program spends {100 * self.spent_s / total_s:.0f} % of this map's time"
                f" on receiving what {self._function_name} returns or logs, so more workers"
                " would not help. Return only what you need, or let the tasks write files.",
            )
