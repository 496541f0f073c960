"""Turns the record of a task into what its page shows.

The pickles are not loaded for that, because loading one could run code.
"""

from __future__ import annotations

import msgspec

from parallelz.client.performance.failed_items import failures_in
from parallelz.client.wire.queries import Record
from parallelz.dashboard.map_indices import MapPosition, cell_of, place_of_item
from parallelz.protocol.first_errors import ending_item_in, failed_items_in
from parallelz.protocol.messages import TaskOptions
from parallelz.serialize.preview import (
    ReadFunction,
    describe_call,
    describe_items,
    describe_value,
    traceback_of_item,
)
from parallelz.store.query import LARGE_KEYS
from parallelz.store.restored import frames_in
from parallelz.system.output.terminal_lines import as_shown

ITEMS_SHOWN_MAX = 100  # failed ones, on the page of their chunk


def details_of(
    record: Record, place: MapPosition | None, offset: int | None, function: ReadFunction
) -> dict[str, object]:
    """Return a task's record for display, with its arguments and result described as text.

    If items of its chunk have failed, ``item`` describes the one at `offset`, or the first.
    """
    shown = _legible(record, function) | {"place": place, "cell": cell_of(record, place)}
    failures = [each for each in failures_in(record) if each["offset"] is not None]
    has_ended_all = record["status"] != "ok" and len(failures) > 1  # as a crash does
    if failures and not (has_ended_all and offset is None):
        chosen = next((each for each in failures if each["offset"] == offset), failures[0])
        shown["item"] = _item(chosen, place, function)
    if failures and record["status"] == "ok":
        shown["failed_count"] = len(failures)
        shown["failed"] = [
            (each["offset"], place_of_item(place, each["offset"]), _error(each))
            for each in failures[:ITEMS_SHOWN_MAX]
        ]
    return shown


def _error(failure: Record) -> str:
    return f"{failure['ename']}: {failure['evalue']}"


def _item(failure: Record, chunk: MapPosition | None, function: ReadFunction) -> Record:
    offset = failure["offset"]
    place = place_of_item(chunk, offset)
    data, frames = failure["payload"] or b"", frames_in(failure["payload_frames"])
    (arguments,) = describe_items(data, frames, [offset], function)
    return {
        "offset": offset,
        "place": place,
        "cell": cell_of(failure, place),
        "arguments": arguments,
        "error": _error(failure),
        "traceback": _traceback(failure),
    }


def _traceback(failure: Record) -> str:
    """Return an item's traceback. Only the first is recorded apart from the chunk's results."""
    if failure["status"] != "ok":
        return ending_item_in(failure["traceback"] or "")[0]
    first = failed_items_in(failure["traceback"])[0]
    if first.item == failure["offset"]:
        return first.traceback
    data, frames = failure["data"] or b"", frames_in(failure["frames"])
    return traceback_of_item(data, frames, failure["offset"])


def _legible(record: Record, function: ReadFunction) -> dict[str, object]:
    shown = {key: value for key, value in record.items() if key not in LARGE_KEYS}
    options = record["options"]
    inputs = msgspec.msgpack.decode(options, type=TaskOptions).inputs if options else []
    shown["inputs"] = inputs
    data, frames = record["payload"] or b"", frames_in(record["payload_frames"])
    if data or frames:
        shown["arguments"] = describe_call(data, frames, inputs, function)
    data, frames = record["data"] or b"", frames_in(record["frames"])
    if record["status"] == "ok" and (data or frames):
        shown["result"] = describe_value(data, frames)
    for kind in ("stdout", "stderr"):
        if isinstance(text := shown.get(kind), str):
            shown[kind] = as_shown(text)
    shown.pop("execute_result", None)
    return shown
