"""Tasks as columns, as the page reads them."""

from __future__ import annotations

import json
import struct
from types import SimpleNamespace
from typing import Any

from parallelz.dashboard import stream
from parallelz.dashboard.stream import TaskStream
from parallelz.store.interface import EngineChange
from parallelz.store.rows import Row


def row(number: int, name: str | None = "f", *, status: str = "ok", ran_s: float = 2.0) -> Row:
    return (f"me-{number}", name, status, 3, 1.0, 5.0, 5.0 + ran_s)


def decoded(answer: bytes) -> dict[str, Any]:
    (length,) = struct.unpack_from("<I", answer)
    head = json.loads(answer[4 : 4 + length])
    place = 4 + length
    assert place % 8 == 0
    for name, kind in zip(
        ("began", "ran", "waited", "number", "engine", "function", "client", "status"),
        "dffIIHHB",
        strict=True,
    ):
        layout = f"<{head['count']}{kind}"
        head[name] = list(struct.unpack_from(layout, answer, place))
        place += struct.calcsize(layout)
    assert place == len(answer)
    return head


def test_each_task_travels_once() -> None:
    batches = [[row(0), row(1, "g", status="error")], [row(2)]]
    tasks = TaskStream(7, lambda: batches.pop(0))
    tasks.update()
    first = decoded(tasks.encode(0))
    assert (first["run"], first["next"], first["number"]) == (7, 2, [0, 1])
    assert [first["functions"][place] for place in first["function"]] == ["f", "g"]
    assert [first["statuses"][place] for place in first["status"]] == ["ok", "error"]
    assert (first["began"], first["ran"], first["waited"]) == ([5.0] * 2, [2.0] * 2, [4.0] * 2)
    tasks._due_s = 0.0
    tasks.update()
    assert decoded(tasks.encode(first["next"]))["number"] == [2]
    assert decoded(tasks.encode(3))["number"] == []


def test_it_reads_again_only_after_a_pause() -> None:
    reads: list[int] = []
    tasks = TaskStream(1, lambda: reads.append(1) or [])
    tasks.update()
    tasks.update()
    assert len(reads) == 1


def test_waiting_for_a_core_does_not_multiply_the_pause(monkeypatch) -> None:
    clock = SimpleNamespace(now_s=0.0, time=float, thread_time=float)
    clock.monotonic = lambda: clock.now_s
    monkeypatch.setattr(stream, "time", clock)

    def read() -> list[Row]:
        clock.now_s += 1.0
        return [row(0)]

    tasks = TaskStream(1, read)
    tasks.update()
    clock.now_s += 1.5
    tasks.update()
    assert decoded(tasks.encode(0))["count"] == 2


def test_tasks_that_never_ran_or_lost_their_submission() -> None:
    never = ("me-0", "f", "aborted", None, 1.0, None, 3.0)
    lost = ("me-1", None, "ok", 0, None, 5.0, 6.0)
    tasks = TaskStream(1, lambda: [never, lost])
    tasks.update()
    seen = decoded(tasks.encode(0))
    assert (seen["functions"], seen["number"], seen["waited"]) == (["?"], [1], [0.0])


def test_the_oldest_ones_are_dropped(monkeypatch: Any) -> None:
    monkeypatch.setattr(stream, "TASKS_KEPT_MAX", 4)
    tasks = TaskStream(1, lambda: [row(number) for number in range(7)])
    tasks.update()
    seen = decoded(tasks.encode(0))
    assert (seen["left_out"], seen["next"], seen["number"]) == (3, 7, [3, 4, 5, 6])


def test_the_usual_duration_is_that_of_successful_calls() -> None:
    durations_s = [1.0, 2.0, 90.0]
    rows = [row(number, ran_s=ran_s) for number, ran_s in enumerate(durations_s)]
    tasks = TaskStream(1, lambda: [*rows, row(9, status="error", ran_s=0.0)])
    tasks.update()
    assert tasks.usual_durations(["f", "unknown"]) == {"f": 2.0}


def test_the_page_learns_when_engines_were_in_the_cluster() -> None:
    for cause, presence in (("", [2.0, None]), ("it was killed", [5.0, 8.0])):
        changes = [EngineChange("e3", 3, 8.0 if cause else 2.0, cause)]
        tasks = TaskStream(1, lambda: [row(0)], changes.copy)
        tasks.update()
        assert decoded(tasks.encode(0))["presence"] == {"3": presence}
