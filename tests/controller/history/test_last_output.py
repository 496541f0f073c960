"""The history gets the last output of a task that has sent no result."""

from __future__ import annotations

from parallelz.controller.history.last_output import LENGTH_MAX, LastOutput
from parallelz.ids import EngineId, TaskId
from parallelz.protocol.messages import LiveOutput, TaskEnded
from parallelz.protocol.outputs import Outputs

ENGINE = EngineId(3)
TASK = TaskId("me-1")
LOST = TaskEnded(TASK, "engine-lost", ENGINE)


def recorded(*messages: LiveOutput, ended: TaskEnded = LOST) -> Outputs | None:
    last = LastOutput()
    for each in messages:
        last.note(ENGINE, each)
    return last.added_to(ended).outputs


def test_pieces_are_joined_and_gaps_are_marked() -> None:
    first = LiveOutput(TASK, 1, "a\n", "", (2, 0), changing=("10%", ""))
    second = LiveOutput(TASK, 1, "b\n", "z\n", (4, 9), changing=("20%", ""))
    assert recorded(first, second) == Outputs("a\nb\n20%", "...\nz\n")


def test_only_the_end_is_kept() -> None:
    flood = LiveOutput(TASK, 1, "x" * LENGTH_MAX + "end", "", (LENGTH_MAX + 3, 0))
    assert recorded(flood) == Outputs("...\n" + flood.stdout[3:])


def test_no_task_gets_the_output_of_another_or_loses_its_own() -> None:
    first, retry = (LiveOutput(TASK, run, f"{run}\n", "", (2, 0)) for run in (1, 2))
    assert recorded(first, retry) == Outputs("2\n")
    assert recorded(first, ended=TaskEnded(TaskId("me-2"), "engine-lost", ENGINE)) is None
    own = TaskEnded(TASK, "ok", ENGINE, outputs=Outputs("all"))
    assert recorded(first, ended=own) == Outputs("all")
