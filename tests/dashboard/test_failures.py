"""Equal failures are one line."""

from __future__ import annotations

from parallelz.dashboard.failures import group


def failed(number: int, error: str | None, cause: str, **others: object) -> dict[str, object]:
    return {
        "msg_id": f"me-{number}",
        "name": "load",
        "status": "error",
        "ename": error,
        "evalue": cause,
        "engine_id": number % 2,
        "host": "node7",
        "submitted": 0.0,
        "completed": 100.0 - number,
        **others,
    }


def test_texts_that_differ_in_numbers_are_one_cause() -> None:
    files = [failed(n, "ValueError", f"file {n} at 0x7f{n} is broken") for n in range(8)]
    memory = failed(9, "MemoryError", "")
    many, one = group([memory, *files])
    assert (many.count, many.error, many.cause) == (
        8,
        "ValueError",
        "file 0 at 0x7f0 is broken",
    )
    assert (many.first_s, many.last_s) == (93.0, 100.0)
    assert many.task_ids == ["me-0", "me-1", "me-2", "me-3", "me-4"]
    assert (many.engines, many.hosts) == ([(0, 4), (1, 4)], [("node7", 8)])
    assert (one.count, one.error) == (1, "MemoryError")


def test_tasks_without_an_error_are_grouped_by_their_end() -> None:
    lost = failed(0, None, "", status="lost", engine_id=None, host=None, completed=None)
    (found,) = group([lost])
    assert (found.error, found.engine_count, found.last_s) == ("lost", 0, None)
