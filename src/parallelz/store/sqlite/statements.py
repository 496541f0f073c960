"""The statements that write tasks into SQLite, with a short one for typical tasks.

Most tasks have no label, tags, dependencies, error or output. Passing these empty columns would
double the cost of a row. So there are two statements for each kind of row, and the short one is
used where possible.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import groupby
from operator import itemgetter

from parallelz.store.rows import COLUMNS, END_COLUMNS, PENDING, PENDING_COLUMNS, Row

NEXT_ROWID = (
    "coalesce((SELECT rowid + coalesce(count, 1) FROM task_rows"
    " ORDER BY rowid DESC LIMIT 1), 1)"
)

_USUAL_IN_PENDING: dict[str, object] = {
    "label": "",
    "tags": None,
    "after": None,
    "follow": None,
    "options": None,
    "payload_frames": None,
    "engine_id": None,
}
_USUAL_IN_END: dict[str, object] = {
    "frames": None,
    "ename": None,
    "evalue": None,
    "traceback": None,
    "stdout": "",
    "stderr": "",
    "outputs": None,
    "execute_result": None,
    "peak_memory": None,
}
_USUAL_IN_ENDED = {
    name: value
    for name, value in (_USUAL_IN_PENDING | _USUAL_IN_END).items()
    if name != "engine_id"
}


class Put:
    """Writes rows of one kind.

    Parameters
    ----------
    columns
        Names of the columns of these rows.
    usual
        Default values by column. The short statement sets those that are ""; None is the
        default of the table.
    write
        Creates a statement from the columns that are passed, and those that are "".
    """

    def __init__(
        self,
        columns: Sequence[str],
        usual: Mapping[str, object],
        write: Callable[[Sequence[str], Sequence[str]], str],
    ) -> None:
        passed = [name for name in columns if name not in usual]
        self._any = write(columns, ())
        self._short = write(passed, [name for name, value in usual.items() if value == ""])
        self._parameters = itemgetter(*map(columns.index, passed))
        values_of = itemgetter(*map(columns.index, usual))
        values = tuple(usual.values())
        self._is_usual: Callable[[Row], bool] = lambda row: values_of(row) == values

    def execute(self, db: sqlite3.Connection, rows: Iterable[Row], run: int) -> int:
        """Write rows of a run in order; return the number of changed rows."""
        count = 0
        for is_usual, some in groupby(rows, self._is_usual):
            if is_usual:
                statement = self._short.format(run=run)
                written = db.executemany(statement, map(self._parameters, some))
            else:
                written = db.executemany(self._any.format(run=run), some)
            count += written.rowcount
        return count


def _insert(passed: Sequence[str], empty: Sequence[str]) -> str:
    places = ["?"] * len(passed) + ["''"] * len(empty)
    return (
        f"INSERT INTO task_rows ({', '.join([*passed, *empty])}, run, rowid)"
        f" VALUES ({', '.join(places)}, {{run}}, {NEXT_ROWID}) ON CONFLICT (msg_id) "
    )


def _insert_pending(passed: Sequence[str], empty: Sequence[str]) -> str:
    return _insert(passed, empty) + "DO NOTHING"


def _insert_ended(passed: Sequence[str], empty: Sequence[str]) -> str:
    changes = ", ".join(f"{name} = excluded.{name}" for name in END_COLUMNS)
    return f"{_insert(passed, empty)}DO UPDATE SET {changes} WHERE status = '{PENDING}'"


def _update(passed: Sequence[str], empty: Sequence[str]) -> str:
    *passed, last = passed
    assert last == "msg_id"
    changes = [*(f"{name} = ?" for name in passed), *(f"{name} = ''" for name in empty)]
    return (
        f"UPDATE task_rows SET {', '.join(changes)} WHERE msg_id = ? AND status = '{PENDING}'"
    )


PUT_PENDING = Put(PENDING_COLUMNS, _USUAL_IN_PENDING, _insert_pending)
PUT_ENDED = Put(COLUMNS, _USUAL_IN_ENDED, _insert_ended)
PUT_END = Put((*END_COLUMNS, "msg_id"), _USUAL_IN_END, _update)
