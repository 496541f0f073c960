"""Stores the tasks of a map in SQLite by slices, which costs little more than their bytes.

A slice is a run of consecutive tasks that are all pending, or have succeeded together without
output. It has one row in `task_rows` for what they share, and one in `slices` for the rest; the
view `tasks` expands it. A task that fails, prints or returns much gets a row of its own.

The rowid of a slice is followed by a gap for its other tasks, so a slice can be cut at any
time, and each task keeps its place in the order of arrival.
"""

from __future__ import annotations

import math
import sqlite3
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, groupby, repeat
from operator import attrgetter
from typing import NamedTuple, cast

import msgspec

from parallelz.ids import SessionId, TaskId, parse_task_id, task_id_of
from parallelz.protocol.messages import BatchEnded, SubmitMap
from parallelz.protocol.slices import SLICE_COUNT_MAX, RangeCalls
from parallelz.store import shared_values
from parallelz.store.record import BatchEndRecord, EndRecord, Record, SubmissionRecord
from parallelz.store.rows import INT_MAX, PENDING, Row, map_values

COUNT_MIN = 4  # fewer tasks cost less as rows
TASK_BYTES_MAX = 8 * 1024  # of the arguments or the result of a task in a slice
SLICE_BYTES = 64 * 1024  # reading the payload of one task takes as long as reading this

NEXT_ROWID = (
    "coalesce((SELECT rowid + coalesce(count, 1) FROM task_rows"
    " ORDER BY rowid DESC LIMIT 1), 1)"
)

_SHARED = "name, digest, submitted, arrived, label, tags, after, follow, options"
_PUT_ROW = (
    f"INSERT INTO task_rows (rowid, msg_id, client_uuid, run, {_SHARED}, queue, count,"
    " payload_bytes, payload, status, engine_id, engine_uuid, received, retries, data_bytes,"
    f" stdout, stderr) VALUES ({'?, ' * 13}'balanced'{', ?' * 11})"
)
_PUT_SLICE = "INSERT INTO slices VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
_PENDING: Row = (PENDING, None, None, None, None, None, None, None)
_NEAR = (
    "SELECT first, count, task_rows.rowid, status FROM slices JOIN task_rows USING (msg_id)"
    " WHERE client = ? AND first BETWEEN ? AND ? ORDER BY first"
)
_READ = (
    f"SELECT run, {_SHARED}, range_start, range_step, items, arguments"
    " FROM task_rows JOIN slices USING (msg_id) WHERE task_rows.rowid = ?"
)
_ANY_ROW = "SELECT 1 FROM task_rows WHERE msg_id BETWEEN ? AND ? AND length(msg_id) = ? LIMIT 1"

_encode = msgspec.json.Encoder().encode
_decode_items = msgspec.json.Decoder(list[list[int | None]]).decode
_first_of = attrgetter("first")

Arguments = Sequence[bytes] | RangeCalls


class _Success(NamedTuple):
    """Tasks of a slice have succeeded together."""

    record: BatchEndRecord
    shift: int  # from a task's place in the slice to its place in the record


_ALONE = object()  # the fate of a task whose end gets its own row


class _Slice:
    """A slice that the records of one transaction concern.

    Attributes
    ----------
    fates
        For each task: None while it is pending, `_Success`, or `_ALONE`. Empty if the slice is
        stored and has not been read.
    """

    def __init__(self, client: SessionId, first: int, count: int, rowid: int) -> None:
        self.client = client
        self.first = first
        self.count = count
        self.rowid = rowid
        self.is_pending = True
        self.fates: list[object] = []
        self.shared: Row = ()  # its run, and the columns in `_SHARED`
        self.arguments: Arguments | None = None  # None: only their sizes were recorded
        self.sizes: Sequence[int] = ()  # of the arguments, unless they are a range


class SliceWriter:
    """Applies records to slices, in one transaction.

    Parameters
    ----------
    run
        The run of the cluster to which new tasks belong.
    """

    def __init__(self, db: sqlite3.Connection, run: int) -> None:
        self._db = db
        self._run = run
        self._slices: dict[SessionId, list[_Slice]] = {}  # sorted by their first tasks
        self._blocks: set[tuple[SessionId, int]] = set()  # of numbers that were looked up
        self._next_rowid = 0  # 0: unknown

    def submit(self, record: SubmissionRecord) -> bool:
        """Add a slice that `is_slice` accepts; return False if any of its tasks is known."""
        message, client = cast("SubmitMap", record.message), record.client
        first, count = message.first_number, len(message.items)
        if any(self.overlapping(client, first, first + count)):
            return False
        if self._has_row(client, first, first + count - 1):
            return False
        made = _Slice(client, first, count, self._free_rowid())
        self._next_rowid += count
        made.fates = [None] * count
        made.shared = (self._run, *map_values(record))
        made.arguments = None if record.sizes else message.items
        if not isinstance(message.items, RangeCalls) or record.sizes:
            made.sizes = record.sizes or [*map(len, message.items)]
        insort(self._slices.setdefault(client, []), made, key=_first_of)
        return True

    def known_ids(self, client: SessionId, first: int, end: int) -> Iterator[TaskId]:
        """Yield the ids of the tasks in a range that are in slices."""
        for each in self.overlapping(client, first, end):
            for number in range(max(first, each.first), min(end, each.first + each.count)):
                yield task_id_of(client, number)

    def end(self, record: EndRecord) -> bool:
        """Take a task that has ended out of its slice; return whether the end needs a row."""
        client, number = parse_task_id(record.message.task_id) or (SessionId(""), -1)
        found = next(self.overlapping(client, number, number + 1), None)
        return found is None or self._settle(found, number, 1, _ALONE) == [number]

    def end_batch(self, record: BatchEndRecord) -> list[int]:
        """Store the ends of tasks in slices; return the places of those that need rows."""
        is_small = _fits_slice(record.message)
        rest: list[int] = []
        for place, number, count in _runs(record.message):
            shift, end = place - number, number + count
            for each in self.overlapping(record.client, number, end):
                start = max(number, each.first)
                rest += range(number + shift, start + shift)
                number = min(end, each.first + each.count)
                is_sliced = is_small and number - start > 1
                fate = _Success(record, each.first + shift) if is_sliced else _ALONE
                rest += [n + shift for n in self._settle(each, start, number - start, fate)]
            rest += range(number + shift, end + shift)
        return rest

    def _settle(self, found: _Slice, number: int, count: int, fate: object) -> list[int]:
        """Give tasks their fate, unless they have one; return the numbers that need rows."""
        if not found.is_pending:
            return []
        if not found.fates:
            self._read(found)
        start, fates = number - found.first, found.fates
        places: Sequence[int] = range(start, start + count)
        if fates[start : start + count].count(None) == count:
            fates[start : start + count] = [fate] * count
        else:  # the record is repeated
            places = [place for place in places if fates[place] is None]
            for place in places:
                fates[place] = fate
        return [found.first + place for place in places] if fate is _ALONE else []

    # -- reading ---------------------------------------------------------------------------

    def overlapping(self, client: SessionId, first: int, end: int) -> Iterator[_Slice]:
        """Yield the slices that have tasks in a range of numbers, in order."""
        if not 0 <= first < end <= INT_MAX - SLICE_COUNT_MAX:
            return
        slices = self._slices.setdefault(client, [])
        for block in range(first // SLICE_COUNT_MAX - 1, (end - 1) // SLICE_COUNT_MAX + 1):
            if (client, block) not in self._blocks:
                self._blocks.add((client, block))
                bounds = (block * SLICE_COUNT_MAX, (block + 1) * SLICE_COUNT_MAX - 1)
                for number, count, rowid, status in self._db.execute(_NEAR, (client, *bounds)):
                    stored = _Slice(client, number, count, rowid)
                    stored.is_pending = status == PENDING
                    insort(slices, stored, key=_first_of)
        start = max(bisect_right(slices, first, key=_first_of) - 1, 0)
        for each in slices[start : bisect_left(slices, end, key=_first_of)]:
            if each.first + each.count > first:
                yield each

    def _free_rowid(self) -> int:
        if not self._next_rowid:
            (self._next_rowid,) = self._db.execute(f"SELECT {NEXT_ROWID}").fetchone()
        return self._next_rowid

    def _has_row(self, client: SessionId, first: int, last: int) -> bool:
        """Return whether a task in a range has a row. Ids of equal length sort by number."""
        while first <= last:
            end = min(10 ** len(str(first)), last + 1)
            ids = task_id_of(client, first), task_id_of(client, end - 1)
            if self._db.execute(_ANY_ROW, (*ids, len(ids[0]))).fetchone():
                return True
            first = end
        return False

    def _read(self, found: _Slice) -> None:
        """Take a pending slice out of the database, which gets its parts later."""
        *shared, start, step, items, data = self._db.execute(_READ, [found.rowid]).fetchone()
        self._free_rowid()  # now, because the rowids of this slice will look free
        self._db.execute("DELETE FROM task_rows WHERE rowid = ?", [found.rowid])
        found.shared, found.fates = tuple(shared), [None] * found.count
        found.arguments, found.sizes = arguments_of(start, step, items, data)

    # -- writing ---------------------------------------------------------------------------

    def write(self) -> None:
        """Write all slices that are new or have changed. Tasks that are alone are pending."""
        rows: list[Row] = []
        details: list[Row] = []
        for each in (each for slices in self._slices.values() for each in slices):
            for start, end, fate in _parts(each):
                row, detail = _rows_of(each, start, end, fate)
                rows.append(row)
                details += detail
        self._db.executemany(_PUT_ROW, rows)
        self._db.executemany(_PUT_SLICE, details)
        self._slices.clear()
        self._blocks.clear()
        self._next_rowid = 0


def is_slice(record: Record) -> bool:
    """Return whether a record submits tasks that can be stored as a slice."""
    if not (isinstance(record, SubmissionRecord) and isinstance(record.message, SubmitMap)):
        return False
    message = record.message
    items, options = message.items, msgspec.msgpack.encode(message.options)
    return (
        COUNT_MIN <= len(items) <= SLICE_COUNT_MAX
        and 0 <= message.first_number < INT_MAX // 2
        and not (message.times_s or message.each_options)
        and len(options) <= shared_values.INLINE_BYTES_MAX
        and (isinstance(items, RangeCalls) or max(map(len, items)) <= TASK_BYTES_MAX)
    )


def arguments_of(
    start: int | None, step: int | None, items: str, data: bytes | None
) -> tuple[Arguments | None, Sequence[int]]:
    """Return the arguments of a pending slice and their sizes, from its columns."""
    fields = _decode_items(items)
    if start is not None and step is not None:
        return RangeCalls(start, step, len(fields)), ()
    spans = cast("list[list[int]]", [each[-2:] for each in fields])
    sizes = [size for _, size in spans]
    return None if data is None else [data[at : at + size] for at, size in spans], sizes


def slices_with(db: sqlite3.Connection, task_ids: Iterable[str]) -> list[int]:
    """Return the rowids of the slices that have any of these tasks."""
    writer = SliceWriter(db, 0)
    parsed = filter(None, (parse_task_id(TaskId(task_id)) for task_id in task_ids))
    found = (each for client, n in parsed for each in writer.overlapping(client, n, n + 1))
    return [*{each.rowid for each in found}]


def _fits_slice(ended: BatchEnded) -> bool:
    return (
        max(map(len, ended.data), default=0) <= TASK_BYTES_MAX
        and math.isfinite(sum(ended.started_s) + sum(ended.completed_s))
        and min(ended.engine_id, ended.retries) >= 0
        and max(ended.engine_id, ended.retries) <= INT_MAX
    )


def _runs(ended: BatchEnded) -> Iterator[tuple[int, int, int]]:
    """Yield the place, the first number and the length of each run of consecutive tasks."""
    if not ended.numbers:
        yield 0, ended.first_number, len(ended.data)
        return
    for _, run in groupby(enumerate(ended.numbers), lambda each: each[1] - each[0]):
        first, *others = run
        yield *first, 1 + len(others)


def _parts(whole: _Slice) -> Iterator[tuple[int, int, object]]:
    """Yield the start, the end and the fate of each part of a slice that becomes a row."""
    start = 0
    for _, same in groupby(whole.fates, id):
        fate, end = whole.fates[start], start + len([*same])
        nbytes = 0 if whole.arguments is None else sum(whole.sizes[start:end])
        if isinstance(fate, _Success):
            nbytes += sum(
                map(len, fate.record.message.data[start + fate.shift : end + fate.shift])
            )
        step = 1 if fate is _ALONE else math.ceil((end - start) / (nbytes // SLICE_BYTES + 1))
        for place in range(start, end, step):
            yield place, min(place + step, end), fate
        start = end


def _rows_of(whole: _Slice, start: int, end: int, fate: object) -> tuple[Row, list[Row]]:
    """Return the row of a part in `task_rows`, and those in `slices`."""
    count, number, sizes = end - start, whole.first + start, whole.sizes[start:end]
    task_id = task_id_of(whole.client, number)
    head = (whole.rowid + start, task_id, whole.client, *whole.shared)
    arguments = None if whole.arguments is None else whole.arguments[start:end]
    if fate is _ALONE:
        payload = None if arguments is None else arguments[0]
        return (
            *head,
            None,
            sizes[0] if payload is None else len(payload),
            payload,
            *_PENDING,
        ), []
    columns: list[Iterable[object]] = []
    end_values, results, classes = _PENDING, None, None
    if isinstance(fate, _Success):
        ended, places = fate.record.message, slice(start + fate.shift, end + fate.shift)
        data = ended.data[places]
        results, classes, lengths = b"".join(data), ended.head, [*map(len, data)]
        offsets = accumulate(lengths, initial=0)
        columns = [ended.started_s[places], ended.completed_s[places], offsets, lengths]
        where = (ended.engine_id, fate.record.engine_uuid or None, fate.record.ended_s)
        end_values = ("ok", *where, ended.retries, len(results) + len(classes), "", "")
    if isinstance(arguments, RangeCalls):
        given: Row = (arguments.start, arguments.step, None)
    else:
        given = (None, None, None if arguments is None else b"".join(arguments))
        columns = [*(columns or [repeat(None)] * 4), accumulate(sizes, initial=0), sizes]
    items = _encode([*zip(*columns, strict=False)] if columns else [()] * count).decode()
    detail = (task_id, whole.client, number, *given[:2], items, classes, results, given[2])
    return (*head, count, sum(sizes), None, *end_values), [detail]
