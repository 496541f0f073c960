"""Describes the arguments of failed tasks and items, for a list of them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import cache, partial

from parallelz.client.wire.queries import Record
from parallelz.dashboard.map_indices import Find
from parallelz.ids import Digest
from parallelz.serialize.preview import Pickled, describe_items
from parallelz.store.restored import frames_in
from parallelz.structures.lru import LRU

SMALL_BYTES_MAX = 64 * 1024  # of the arguments of a task
LARGE_COUNT_MAX = 20  # chunks with larger ones, for one request
LINES_KEPT_MAX = 20_000
_KEYS = ("digest", "payload", "payload_frames")

Which = tuple[object, int | None]
"""The id of a task, and the offset of an item in its chunk; None: the whole task."""


class ArgumentLines:
    """Remembers its lines, so that each update of a page can read further large chunks."""

    def __init__(self, function: Callable[[Digest | None], Pickled | None]) -> None:
        self._function = function
        self._lock = threading.Lock()
        self._lines: LRU[Which, str] = LRU(LINES_KEPT_MAX)

    def of(self, failures: Sequence[Record], find: Find) -> list[str | None]:
        """Return a line for each failure; None if its arguments are missing or too large."""
        wanted: list[Which] = [(each["msg_id"], each["offset"]) for each in failures]
        with self._lock:
            offsets: dict[object, list[int | None]] = {}
            for task_id, offset in wanted:
                if (task_id, offset) not in self._lines:
                    offsets.setdefault(task_id, []).append(offset)
            function = cache(self._function)
            for record in _payloads(offsets, find):
                data, frames = record["payload"] or b"", frames_in(record["payload_frames"])
                own = offsets[record["msg_id"]]
                lines = describe_items(data, frames, own, partial(function, record["digest"]))
                for offset, line in zip(own, lines, strict=True):
                    self._lines.put((record["msg_id"], offset), line)
            return [*map(self._lines.get, wanted)]


def _payloads(offsets: dict[object, list[int | None]], find: Find) -> list[Record]:
    def query(task_ids: list[object], comparison: str) -> dict[str, object]:
        return {
            "msg_id": {"$in": task_ids},
            "payload_bytes": {comparison: SMALL_BYTES_MAX},
            "payload": {"$exists": True},
        }

    found = find(query([*offsets], "$lte"), _KEYS) if offsets else []
    if chunks := [task_id for task_id, own in offsets.items() if None not in own]:
        found += find(query(chunks, "$gt"), _KEYS, limit=LARGE_COUNT_MAX)
    return found
