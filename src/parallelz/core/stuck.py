"""Finds out whether a client's tasks wait for engines that do not exist."""

from __future__ import annotations

from parallelz.core.alarms import Alarm
from parallelz.core.batch import Batch
from parallelz.core.scheduler import Scheduler
from parallelz.core.story import why
from parallelz.core.task import TaskState
from parallelz.ids import SessionId, session_of


def why_stuck(scheduler: Scheduler, session_id: SessionId, now_s: float) -> str:
    """Return why no task of a client can run on the current engines, using one as an example.

    Returns "" if one of them runs or may run later, also if that is not certain.
    """
    board = scheduler.board
    if scheduler.recovery.is_holding or board.fetches.by_task:
        return ""
    for task_id in board.waits.by_task:
        if session_of(task_id) != session_id or task_id not in scheduler.tasks:
            return ""  # another client runs it, or the history is asked how it ended
    example: Batch | None = None
    for batch in scheduler.tasks.by_arrival(session_id):
        if batch.state is TaskState.WAITING:
            alarm = board.alarms.by_task.get(batch.id)
            if alarm is not None and alarm[1] is Alarm.DELAY:
                return ""
        elif batch.state is TaskState.READY and not batch.is_direct:
            if scheduler.roster.lane_of(batch).engines:
                return ""
            example = example or batch
        else:
            return ""
    return "" if example is None else why(scheduler, example.id, now_s)
