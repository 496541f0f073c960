"""The ended tasks of a run as columns of numbers, which a browser draws without parsing them.

The page asks only for what is new since its last request, so that each task is sent once. The
answer is a header and then one array for each column::

    length of the header (4 bytes), the header (JSON, padded to a multiple of 8)
    began (float64, Unix time) · ran (float32, s) · waited (float32, s)
    number (uint32) · engine (uint32) · function (uint16) · client (uint16) · status (uint8)

All numbers are little-endian. `function`, `client` and `status` are positions in lists of the
header, and the id of a task is ``<client>-<number>``.
"""

from __future__ import annotations

import math
import statistics
import threading
import time
from array import array
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from parallelz.client.performance.past_run import Presence, presence_of
from parallelz.ids import TaskId, number_of, session_of
from parallelz.store.interface import EngineChange
from parallelz.store.rows import Row

COLUMNS = ("msg_id", "name", "status", "engine_id", "submitted", "started", "completed")
TASKS_KEPT_MAX = 200_000
NAMES_COUNT_MAX = 65_000  # functions and clients have numbers of two bytes
OTHERS = "(others)"
PAUSE_PER_READ = 30.0  # times the CPU time of a reading, so reading costs 3 % of a core
PERIOD_S = 0.5
DURATIONS_KEPT = 101  # of each function
_TYPES = "dffIIHHB"


def _number_in(numbers: dict[str, int], name: str) -> int:
    """Return the number of `name` in `numbers`, giving it the next one if it is new.

    The number must fit into two bytes, so if there are too many names, further ones share the
    number of "(others)".
    """
    if name not in numbers and len(numbers) >= NAMES_COUNT_MAX:
        name = OTHERS
    return numbers.setdefault(name, len(numbers))


class TaskStream:
    """The latest finished tasks of one life of a cluster, as columns for the browser.

    It keeps up to 1.5 times `TASKS_KEPT_MAX` tasks.

    Parameters
    ----------
    read
        Returns tasks that have ended since its last call, with `COLUMNS`.
    read_changes
        Returns when the engines of the run joined or left.
    has_skipped
        Returns whether `read` has ever left out tasks, because there were too many.
    """

    def __init__(
        self,
        run: int,
        read: Callable[[], Sequence[Row]],
        read_changes: Callable[[], Sequence[EngineChange]] = tuple,
        has_skipped: Callable[[], bool] = bool,
    ) -> None:
        self.run = run
        self._read = read
        self._read_changes = read_changes
        self._has_skipped = has_skipped
        self._changes: Sequence[EngineChange] = ()
        self._first_task_s: dict[int, float] = {}  # by engine
        self._lock = threading.Lock()
        self._due_s = 0.0
        self._first = 0  # how many tasks were dropped
        self._made_s = time.time()
        self._columns: list[array[Any]] = [array(kind) for kind in _TYPES]
        self._names: dict[str, dict[str, int]] = {
            "functions": {},
            "clients": {},
            "statuses": {},
        }
        self._durations: dict[str, deque[float]] = defaultdict(
            lambda: deque(maxlen=DURATIONS_KEPT)
        )

    def update(self) -> None:
        """Load the tasks that have ended since the last call from the history into memory.

        Call this before `encode` or `usual_durations`, so that they include these tasks. If the
        last reading was a moment ago, do nothing, so that polling pages take little CPU time
        from the engines.
        """
        with self._lock:
            begin_s = time.monotonic()
            if begin_s < self._due_s:
                return
            begin_cpu_s = time.thread_time()
            self._add(self._read())
            self._changes = self._read_changes()
            self._drop()
            end_s = time.monotonic()
            # Next to busy engines, this process mostly waits for a core. That costs nothing.
            pause_s = PAUSE_PER_READ * (time.thread_time() - begin_cpu_s)
            self._due_s = end_s + max(PERIOD_S, end_s - begin_s, pause_s)

    def usual_durations(self, functions: Sequence[str]) -> dict[str, float]:
        """Return the median seconds of the latest successful calls of each named function.

        Functions without such a call are left out.
        """
        with self._lock:
            return {
                name: statistics.median(self._durations[name])
                for name in functions
                if name in self._durations
            }

    def presences(self) -> dict[EngineChange, Presence]:
        """Return when each engine that has run a task was part of the cluster."""
        with self._lock:
            return self._presences()

    def _presences(self) -> dict[EngineChange, Presence]:
        return {
            each: presence_of(each, self._first_task_s[each.engine_id])
            for each in self._changes
            if each.engine_id in self._first_task_s
        }

    def encode(self, after: int) -> bytes:
        """Return the tasks from position `after` on: a JSON header, then binary columns.

        The top of this module describes the format.

        Parameters
        ----------
        after
            ``next`` of the last answer; 0 for everything.
        """
        with self._lock:
            skipped = max(after - self._first, 0)
            columns = [column[skipped:] for column in self._columns]
            end = self._first + len(self._columns[0])
            head = {
                "run": self.run,
                "made_s": self._made_s,  # positions and numbers are only valid for this
                "count": len(columns[0]),
                "next": end,
                "left_out": self._first,
                "has_skipped": self._has_skipped(),
                **{kind: list(numbers) for kind, numbers in self._names.items()},
                # JSON has null for the infinities.
                "presence": {each.engine_id: when for each, when in self._presences().items()},
            }
        text = msgspec.json.encode(head)
        text += b" " * (-(len(text) + 4) % 8)
        return b"".join([len(text).to_bytes(4, "little"), text, *map(bytes, columns)])

    def _add(self, rows: Sequence[Row]) -> None:
        began, ran, waited, numbers, engines, functions, clients, statuses = self._columns
        for task_id, name, status, engine_id, submitted_s, started_s, completed_s in rows:
            if started_s is None or engine_id is None:
                continue  # it never ran
            duration_s = max((completed_s or started_s) - started_s, 0.0)
            name = name or "?"  # its submission was lost
            if started_s < self._first_task_s.get(engine_id, math.inf):
                self._first_task_s[engine_id] = started_s
            began.append(started_s)
            ran.append(duration_s)
            waited.append(max(started_s - (submitted_s or started_s), 0.0))
            numbers.append(number_of(TaskId(task_id)) & 0xFFFFFFFF)
            engines.append(engine_id & 0xFFFFFFFF)
            functions.append(_number_in(self._names["functions"], name))
            clients.append(_number_in(self._names["clients"], session_of(TaskId(task_id))))
            statuses.append(_number_in(self._names["statuses"], status))
            if status == "ok" and len(self._durations) < NAMES_COUNT_MAX:
                self._durations[name].append(duration_s)

    def _drop(self) -> None:
        surplus = len(self._columns[0]) - TASKS_KEPT_MAX
        if surplus > TASKS_KEPT_MAX // 2:  # rarely, because it copies the others
            for column in self._columns:
                del column[:surplus]
            self._first += surplus
