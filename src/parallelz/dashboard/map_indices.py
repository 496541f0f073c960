"""Finds the index of recorded tasks in their maps.

The options of a task say which items it has. Only a plain map sends none. Its tasks have
consecutive numbers and the same time of submission, function and label, so the index is the
distance from the first such task.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from parallelz.client.results.recorded import options_from
from parallelz.client.wire.queries import Record
from parallelz.ids import TaskId, number_of, session_of, task_id_of
from parallelz.serialize.preview import chunk_length
from parallelz.store.restored import frames_in

CALL_KEYS = ("client_uuid", "submitted", "name", "label", "queue")
KEYS = ("msg_id", *CALL_KEYS, "options", "tags", "digest")

Find = Callable[..., list[Record]]
"""Finds records, like `Store.query`."""


class MapPosition(NamedTuple):
    """Says which item of a map a task has processed, so the user can find its input.

    `item` is the index of the item, or of the first one if the task ran a chunk of `chunksize`
    items. A `chunksize` of 0 means unknown; `item` then counts tasks.
    """

    item: int  # the index of its item; in a map with chunks, of its first item
    chunksize: int  # 0: unknown, and `item` counts tasks


def places_in_maps(records: Sequence[Record], find: Find) -> dict[object, MapPosition]:
    """Return for each task id which item of its map the task ran.

    `records` are tasks from the history, with `KEYS`, and `find` queries that history.

    Tasks are left out if they are not part of a map, or if the history may have lost its start.
    """
    places: dict[object, MapPosition] = {}
    balanced = []
    for record in records:
        options = options_from(record)
        if options is not None and options.items is not None:
            items = options.items.of(_number(record))
            places[record["msg_id"]] = MapPosition(items.start, len(items))
        elif options is not None and options.saved is not None:
            places[record["msg_id"]] = MapPosition(options.saved[1], 1)
        elif record["queue"] == "balanced" and record["digest"]:  # a full history deletes both
            balanced.append(record)
    # One query for all tasks finds the single calls, which need no separate query.
    beside = [_beside(record, step) for record in balanced for step in (-1, 1)]
    neighbours = find({"msg_id": {"$in": beside}}, CALL_KEYS) if beside else []
    calls = {record["msg_id"]: _call(record) for record in neighbours}
    starts: dict[tuple[object, ...], tuple[int, int] | None] = {}
    for record in balanced:
        call = _call(record)
        if not any(calls.get(_beside(record, step)) == call for step in (-1, 1)):
            continue
        if call not in starts:
            starts[call] = _start(call, find)
        if start := starts[call]:
            first, size = start
            places[record["msg_id"]] = MapPosition(
                (_number(record) - first) * (size or 1), size
            )
    return places


def place_of_item(chunk: MapPosition | None, offset: int | None) -> MapPosition | None:
    """Return the position of one item of a chunk; that of the chunk if `offset` is None."""
    if chunk is None or offset is None:
        return chunk
    return MapPosition(chunk.item + offset, 1) if chunk.chunksize else None


def cell_of(record: Record, place: MapPosition | None) -> str:
    """Return the names that a single cell of a sweep has on its named axes, or else ""."""
    items = options.items if (options := options_from(record)) else None
    return items.cell_text(place.item) if items and place and place.chunksize == 1 else ""


def _start(call: tuple[object, ...], find: Find) -> tuple[int, int] | None:
    """Return the number of a map's first task, and its chunksize, which is 0 if unknown.

    `call` has the values of `CALL_KEYS` that the map's tasks share. Return None if the history
    may have lost the start of the map.
    """
    query = dict(zip(CALL_KEYS, call, strict=True))
    for first in find(query, ("msg_id", "payload", "payload_frames"), limit=1):
        if _number(first) and not find({"msg_id": _beside(first, -1)}, ()):
            return None  # earlier tasks were deleted, perhaps some of this map
        size = chunk_length(first["payload"] or b"", frames_in(first["payload_frames"]))
        return _number(first), size or 0
    return None


def _call(record: Record) -> tuple[object, ...]:
    return tuple(record[key] for key in CALL_KEYS)


def _number(record: Record) -> int:
    return number_of(record["msg_id"])


def _beside(record: Record, step: int) -> TaskId:
    return task_id_of(session_of(record["msg_id"]), _number(record) + step)
