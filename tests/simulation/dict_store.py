"""A store in plain Python, without a journal: the oracle for the SQL of the real stores.

The simulation uses it, too.
"""

from __future__ import annotations

import contextlib
import math
from collections import namedtuple
from collections.abc import Callable, Sequence

import msgspec

from parallelz.ids import Digest
from parallelz.options.history import HistoryOptions
from parallelz.protocol.messages import EngineInfo
from parallelz.store.interface import (
    CLUSTER_ENDED,
    CLUSTER_STOPPED,
    EngineChange,
    RecordedRun,
    Run,
    Store,
)
from parallelz.store.pruning import CULL_COUNT_MAX
from parallelz.store.query import Condition
from parallelz.store.record import TASK_BYTES, Record
from parallelz.store.restored import RestoredFunction, frames_in
from parallelz.store.rows import (
    COLUMNS,
    DATA_COLUMNS,
    END,
    PENDING,
    RESTORED_KEYS,
    STATUS,
    Row,
    TableRows,
    ended_row,
    legible,
    orphan_row,
)
from parallelz.store.shared_values import INLINE_BYTES_MAX, SHARED_COLUMNS
from parallelz.store.sqlite.limits import SqlitePruning
from simulation.predicates import predicate

_CLIENT = COLUMNS.index("client_uuid")
_DIGEST = COLUMNS.index("digest")
_RECEIVED = COLUMNS.index("received")
_ENGINE_ID = COLUMNS.index("engine_id")
_ENGINE_UUID = COLUMNS.index("engine_uuid")
_PAYLOAD_BYTES = COLUMNS.index("payload_bytes")
_ENAME = COLUMNS.index("ename")
_PLACES = [COLUMNS.index(name) for name in SHARED_COLUMNS]
EngineRow = namedtuple("EngineRow", "engine_uuid engine_id host pid changed cause info")
_SIZED = (bytes, str)
_decode_info = msgspec.msgpack.Decoder(EngineInfo).decode


class DictStore(Store):
    """Tasks in a dictionary."""

    def __init__(self) -> None:
        self._bytes = 0
        self._shared = SharedInMemory()
        self._tasks: dict[str, Row] = {}
        self._runs: dict[str, tuple[Run, float]] = {}  # and when they started
        self._run = Run("", "")
        self._run_of: dict[str, str] = {}
        self._pending: dict[str, str] = {}  # their runs, in order of arrival
        self._numbers: dict[str, int] = {}  # numbers of these, in that order
        self._next_number = 1
        self._engines: dict[str, tuple[EngineRow, str]] = {}  # with their runs
        self._functions: dict[bytes, Row] = {}  # the latest last
        self._absent: set[str] = set()  # clients that were not there to receive a result

    def begin_run(self, run: Run, now_s: float) -> int:
        """See `Store.begin_run`."""
        self._run = run
        if run.key in self._runs:
            return 0
        self._runs[run.key] = run, now_s
        earlier = {
            key for key, (other, _) in self._runs.items() if other.cluster == run.cluster
        }
        return self._end_all(earlier - {run.key}, CLUSTER_ENDED, now_s)

    def end_run(self, now_s: float) -> int:
        """See `Store.end_run`."""
        return self._end_all({self._run.key}, CLUSTER_STOPPED, now_s)

    def _end_all(self, runs: set[str], why: str, now_s: float) -> int:
        doomed = [task_id for task_id, run in self._pending.items() if run in runs]
        for task_id in doomed:
            row = self._tasks[task_id]
            self._put(task_id, ended_row(row, lost_end(now_s, why, row[_ENGINE_ID])))
        return len(doomed)

    def apply(self, records: Sequence[Record]) -> None:
        """See `Store.apply`."""
        batch = TableRows(records)
        for task_id, row in batch.tasks.items():
            old = self._tasks.get(task_id)
            if old is None:
                self._put(task_id, row)
            elif row[STATUS] != PENDING:
                self._put(task_id, ended_row(old, row[END:]))
        for task_id, end in batch.ends.items():
            old = self._tasks.get(task_id)
            row = orphan_row(task_id, end) if old is None else ended_row(old, end)
            self._put(task_id, row)
        for engine_uuid, engine in batch.engines.items():
            self._engines[engine_uuid] = (EngineRow(*engine), self._run.key)
        self._absent.update(batch.absent)
        for digest, function in batch.functions.items():
            known = self._functions.pop(digest, None)
            self._functions[digest] = known or function

    def _put(self, task_id: str, row: Row) -> None:
        row, shared_bytes = self._shared.add(row)
        self._bytes += _own_size(row) + shared_bytes
        if task_id in self._tasks:
            self._release(self._tasks[task_id])
        self._tasks[task_id] = row
        self._run_of.setdefault(task_id, self._run.key)
        if row[STATUS] != PENDING:
            self._pending.pop(task_id, None)
            self._numbers.pop(task_id, None)
        elif task_id not in self._pending:
            self._pending[task_id] = self._run.key
            self._numbers[task_id] = self._next_number
            self._next_number += 1

    def _oldest(self, bytes_max: int | None = None) -> tuple[list[str], Callable[[str], None]]:
        """Return ended tasks, the oldest first, and a function that evicts one.

        Parameters
        ----------
        bytes_max
            The limit that is exceeded. None: there are too many tasks, whatever their size.
        """
        ended = [task_id for task_id in self._tasks if task_id not in self._pending]
        if bytes_max is None:
            return ended, self._drop
        expendable = [task_id for task_id in ended if not self._is_unreceived(task_id)]
        if expendable and len(self._tasks) > rows_max(bytes_max):
            return expendable, self._drop
        if full := [each for each in expendable if self._tasks[each][_DIGEST] is not None]:
            return full, self._empty
        unreceived = [*filter(self._is_unreceived, ended)]
        is_much = 2 * sum(_own_size(self._tasks[each]) for each in unreceived) >= bytes_max
        if unreceived and (is_much or not expendable):
            return unreceived, self._empty
        return expendable, self._drop

    def _is_unreceived(self, task_id: str) -> bool:
        row = self._tasks[task_id]
        return row[_DIGEST] is not None and row[_CLIENT] in self._absent

    def _empty(self, task_id: str) -> None:
        row = zip(COLUMNS, self._tasks[task_id], strict=True)
        self._put(task_id, tuple(None if key in DATA_COLUMNS else value for key, value in row))

    def _release(self, row: Row) -> None:
        self._bytes -= _own_size(row) + self._shared.remove(row)

    def _drop(self, task_id: str) -> None:
        self._release(self._tasks.pop(task_id))
        del self._run_of[task_id]
        self._pending.pop(task_id, None)
        self._numbers.pop(task_id, None)

    def pending(self, after: int, bytes_max: int) -> tuple[list[dict[str, object]], int]:
        """See `Store.pending`."""
        found: list[dict[str, object]] = []
        nbytes = 0
        for task_id, run in self._pending.items():
            if run != self._run.key or self._numbers[task_id] <= after:
                continue
            if nbytes > bytes_max:
                return found, after
            row = self._tasks[task_id]
            record = dict(zip(COLUMNS, row, strict=True))
            found.append({key: record[key] for key in RESTORED_KEYS})
            nbytes += TASK_BYTES + (row[_PAYLOAD_BYTES] or 0)
            after = self._numbers[task_id]
        return found, 0

    def runs(self) -> list[RecordedRun]:
        """See `Store.runs`."""
        numbered = enumerate(self._runs.values(), start=1)
        own = [
            (number, started_s)
            for number, (run, started_s) in numbered
            if run.cluster == self._run.cluster
        ]
        ends = [started_s for _, started_s in own[1:]] + [None]
        return [RecordedRun(*run, end) for run, end in zip(own, ends, strict=False)][::-1]

    def engine_changes(self, run: int | None = None) -> list[EngineChange]:
        """See `Store.engine_changes`."""
        numbers = {key: number for number, key in enumerate(self._runs, start=1)}
        return [
            EngineChange(each.engine_uuid, each.engine_id, each.changed, each.cause)
            for each, key in self._engines.values()
            if each.engine_id is not None and run in (None, numbers.get(key))
        ]

    def engines(self) -> tuple[list[EngineInfo], int]:
        """See `Store.engines`."""
        own = [engine for engine, run in self._engines.values() if run == self._run.key]
        present = [_decode_info(engine.info) for engine in own if not engine.cause]
        ids = (engine.engine_id for engine in own if engine.engine_id is not None)
        return present, max(ids, default=-1) + 1

    def cull(self, limits: HistoryOptions, now_s: float) -> int:
        """See `Store.cull`."""
        cutoff_s = -math.inf if limits.max_age_s is None else now_s - limits.max_age_s
        count_max = math.inf if limits.max_count is None else limits.max_count
        bytes_max = math.inf if limits.bytes_max is None else limits.bytes_max
        ended, _ = self._oldest()
        surplus = len(self._tasks) - count_max
        doomed = [
            task_id
            for place, task_id in enumerate(ended)
            if place < surplus or self._tasks[task_id][_RECEIVED] < cutoff_s
        ][:CULL_COUNT_MAX]
        for task_id in doomed:
            self._drop(task_id)
        if doomed or self._bytes <= bytes_max:
            return len(doomed)
        doomed, forget = self._oldest(limits.bytes_max)
        is_early = forget == self._drop and len(self._tasks) <= rows_max(int(bytes_max))
        if is_early or (doomed and self._is_unreceived(doomed[0])):
            bytes_max += sum(_own_size(self._tasks[task_id]) for task_id in self._pending)
        count = 0
        while self._bytes > bytes_max and count < min(len(doomed), CULL_COUNT_MAX):
            forget(doomed[count])
            count += 1
        return count

    def select(
        self,
        condition: Condition,
        keys: Sequence[str],
        order: Sequence[str],
        limit: int | None,
        run: int | None = None,
    ) -> list[dict[str, object]]:
        """See `Tables.select`."""
        matches = predicate(condition)
        keys_of_runs = dict(enumerate(self._runs, start=1))
        rows = (
            row
            for task_id, row in self._tasks.items()
            if run is None or self._run_of[task_id] == keys_of_runs.get(run)
        )
        found = [record for record in map(self._record, rows) if matches(record)]
        if order and order[0].startswith("-"):
            found.reverse()
        for key in reversed(order):
            name = key.removeprefix("-")
            found.sort(key=_sorting_by(name), reverse=key.startswith("-"))
        return [legible({key: record[key] for key in keys}) for record in found[:limit]]

    def page(self, query, keys, run, rest):
        """See `Store.page`. There is only one."""
        return self.query(query, keys, run=run), None

    def pickle_version(self) -> int:
        """See `Store.pickle_version`."""
        return 0

    def settle_limits(self, wanted):
        return wanted

    def _tables(self, *, writes=False):
        return contextlib.nullcontext(self)  # for `select`

    def _tasks_of(self, run):
        return run

    def _record(self, row: Row) -> dict[str, object]:
        record = dict(zip(COLUMNS, row, strict=True))
        engine = self._engines.get(str(row[_ENGINE_UUID]))
        record["host"] = None if engine is None else engine[0].host
        is_failed = row[_ENAME] is not None
        record["error"] = f"{record['ename']}: {record['evalue']}" if is_failed else None
        return record

    def delete(self, condition: Condition) -> int:
        """See `Store.delete`."""
        matches = predicate(condition)
        doomed = [task_id for task_id, row in self._tasks.items() if matches(self._record(row))]
        for task_id in doomed:
            self._drop(task_id)
        return len(doomed)

    def functions(self, digests: Sequence[Digest]) -> list[RestoredFunction]:
        """See `Store.functions`."""
        rows = [self._functions[digest] for digest in digests if digest in self._functions]
        return [RestoredFunction(*row[:3], frames_in(row[3])) for row in rows]

    def close(self) -> None:
        """Forget everything."""
        self._tasks.clear()
        self._run_of.clear()


def rows_max(bytes_max: int) -> int:
    return bytes_max // (2 * SqlitePruning.ROW_BYTES)


def _sorting_by(name: str) -> Callable[[dict[str, object]], tuple[object, ...]]:
    def place(record: dict[str, object]) -> tuple[object, ...]:
        value = record[name]
        return (False,) if value is None else (True, value)

    return place


def _own_size(task: Row) -> int:
    return _size_of(task) - sum(map(len, long_values(task)))


def _size_of(row: Row) -> int:
    return sum(len(value) for value in row if isinstance(value, _SIZED))


def lost_end(now_s: float, why: str, engine_id: object = None) -> Row:
    """Return the end of a task that was pending when its cluster ended."""
    error: Row = ("ClusterError", why, "")
    outputs: Row = (None, None, None, None, None)
    return (engine_id, "lost", None, None, now_s, now_s, 0, None, None, None, *error, *outputs)


def long_values(row: Row) -> list[bytes]:
    """Return the values of a row of tasks that are worth sharing."""
    values = (row[place] for place in _PLACES)
    return [value for value in values if value is not None and len(value) > INLINE_BYTES_MAX]


class SharedInMemory:
    """Makes rows in memory share equal long values, and counts their size once."""

    def __init__(self) -> None:
        self._values: dict[bytes, tuple[bytes, int]] = {}  # the shared object, and its users

    def add(self, row: Row) -> tuple[Row, int]:
        """Return the row with shared objects, and the size of the values that are new."""
        nbytes = 0
        for value in long_values(row):
            shared, count = self._values.get(value, (value, 0))
            self._values[shared] = (shared, count + 1)
            nbytes += 0 if count else len(value)
            row = tuple(shared if each is value else each for each in row)
        return row, nbytes

    def remove(self, row: Row) -> int:
        """Forget a row that `add` returned; return the size of the values that only it had."""
        nbytes = 0
        for value in long_values(row):
            _, count = self._values.pop(value)
            if count > 1:
                self._values[value] = (value, count - 1)
            else:
                nbytes += len(value)
        return nbytes
