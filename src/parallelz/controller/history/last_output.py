"""Keeps the end of what each engine's task has printed, in case it never sends a result."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import structs

from parallelz.ids import EngineId
from parallelz.protocol.messages import LiveOutput, TaskEnded
from parallelz.protocol.outputs import Outputs
from parallelz.structures.lru import LRU

LENGTH_MAX = 10_000  # characters of each stream
ENGINES_COUNT_MAX = 4096
_CUT = "...\n"


class _Printed(NamedTuple):
    attempt: tuple[str, int] = ("", 0)  # the task's id, and `RunTask.run`
    texts: tuple[str, str] = ("", "")
    lengths: tuple[int, int] = (0, 0)  # this and the next are as in `LiveOutput`
    changing: tuple[str, str] = ("", "")


class LastOutput:
    def __init__(self) -> None:
        self._printed: LRU[EngineId, _Printed] = LRU(ENGINES_COUNT_MAX)

    def note(self, engine_id: EngineId, live: LiveOutput) -> None:
        attempt = live.task_id, live.run
        before = self._printed.get(engine_id)
        if before is None or before.attempt != attempt:
            before = _Printed()
        news = live.stdout, live.stderr
        stdout, stderr = map(_joined, before.texts, before.lengths, news, live.lengths)
        printed = _Printed(attempt, (stdout, stderr), live.lengths, live.changing)
        self._printed.put(engine_id, printed)

    def added_to(self, ended: TaskEnded) -> TaskEnded:
        """Return the end of a task with the output that has arrived, unless it has its own."""
        printed = self._printed.get(ended.engine_id)
        if printed is None or printed.attempt[0] != ended.task_id:
            return ended
        del self._printed[ended.engine_id]
        if ended.outputs is not None:
            return ended
        (stdout, stderr), (last_out, last_err) = printed.texts, printed.changing
        return structs.replace(ended, outputs=Outputs(stdout + last_out, stderr + last_err))


def _joined(old: str, old_end: int, new: str, new_end: int) -> str:
    """Return the end of a stream, with a mark wherever a part is left out."""
    text = old + (_CUT if old_end + len(new) < new_end else "") + new
    return text if len(text) <= LENGTH_MAX else _CUT + text[-LENGTH_MAX:]
