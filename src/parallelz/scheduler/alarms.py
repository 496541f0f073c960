"""Timers of tasks: at most one alarm per task."""

from __future__ import annotations

import enum
import heapq

from parallelz.ids import TaskId

SLACK = 64  # cleared alarms stay in the heap until they outnumber the others


class Alarm(enum.Enum):
    """The reasons for which the scheduler sets a timer on a task.

    When it is due, `UNPLACED` fails a task that has found no engine in time, `DELAY` starts a
    retry, `OVERRUN` interrupts a task at its time limit, and `KILL` kills its engine.
    """

    UNPLACED = "it has waited long enough to be placed"
    DELAY = "it may be tried again"
    OVERRUN = "it has run long enough"
    KILL = "it was asked to stop long enough ago"


class Alarms:
    """The timers of all tasks, such as time limits and retry delays; at most one per task.

    They are kept in a heap. Clearing one does not search the heap, and outdated entries are
    dropped before they pile up.

    Attributes
    ----------
    by_task
        By task: when its alarm is due, and which alarm it is. Read-only for callers.
    """

    def __init__(self) -> None:
        self.by_task: dict[TaskId, tuple[float, Alarm]] = {}
        self._heap: list[tuple[float, TaskId]] = []

    def set(self, task_id: TaskId, alarm: Alarm, due_s: float) -> None:
        """Set a task's timer to go off at the time `due_s`, replacing any earlier one."""
        self.by_task[task_id] = (due_s, alarm)
        heapq.heappush(self._heap, (due_s, task_id))
        if len(self._heap) > 2 * len(self.by_task) + SLACK:
            self._heap = [(due_s, task_id) for task_id, (due_s, _) in self.by_task.items()]
            heapq.heapify(self._heap)

    def clear(self, task_id: TaskId) -> None:
        self.by_task.pop(task_id, None)

    def next_s(self) -> float | None:
        """Return the time when the earliest timer of any task is due; None if none is set."""
        while self._heap:
            due_s, task_id = self._heap[0]
            current = self.by_task.get(task_id)
            if current is not None and current[0] == due_s:
                return due_s
            heapq.heappop(self._heap)
        return None

    def pop_due(self, now_s: float) -> tuple[TaskId, Alarm] | None:
        """Remove the earliest timer that has expired, and return its task id and its kind."""
        if (due_s := self.next_s()) is None or due_s > now_s:
            return None
        _, task_id = heapq.heappop(self._heap)
        return task_id, self.by_task.pop(task_id)[1]
