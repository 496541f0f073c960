"""The history knows which item has ended a chunk, and still reads records without it."""

from __future__ import annotations

import pytest

from parallelz.ids import EngineId, SessionId, TaskId
from parallelz.protocol.error_info import ErrorInfo
from parallelz.protocol.messages import TaskEnded
from parallelz.store.record import EndRecord
from parallelz.store.restored import ended_from
from parallelz.store.rows import COLUMNS, TableRows


@pytest.mark.parametrize("item", [-1, 0, 57])
@pytest.mark.parametrize("traceback", ["", "Traceback:\nValueError: item 3\n"])
def test_an_answer_from_the_history_has_its_traceback_and_item(
    traceback: str, item: int
) -> None:
    error = ErrorInfo("ValueError", "item 3", traceback, item)
    message = TaskEnded(TaskId("me-1"), "error", EngineId(0), error=error)
    (row,) = TableRows([EndRecord(message, SessionId(""), 1.0)]).whole_rows().values()
    record = dict(zip(COLUMNS, row, strict=True))
    assert ended_from(record)[0].error == error
    assert (record["traceback"] == traceback) == (item < 0)
