"""Finds the failures in the history's records, as the client of their map counts them.

A chunk is one task. With ``return_exceptions=True``, it succeeds although items have failed,
and if it fails as a whole, each of its items gets that error. Without that option, the first
error ends the chunk: the earlier items are done, and the later ones are aborted.
"""

from __future__ import annotations

from collections.abc import Iterator

from parallelz.client.results.recorded import options_from
from parallelz.client.wire.queries import Record
from parallelz.ids import number_of
from parallelz.protocol.first_errors import FAILED_ITEM, ending_item_in, failed_items_in
from parallelz.protocol.states import FAILED, is_failure

KEYS = ("msg_id", "status", "ename", "evalue", "traceback", "options", "label", "tags")

HAS_FAILURES = {
    "$or": [{"status": FAILED}, {"traceback": {"$exists": True, "$regex": FAILED_ITEM}}]
}
"""The query for the tasks that `failures_in` has anything to say about."""


def failures_in(record: Record) -> Iterator[Record]:
    """Yield a copy of a task's record, which needs `KEYS`, for each of its failures.

    ``offset`` is the place of the failed item in its chunk; None if the whole task is meant.
    """
    if record["status"] == "ok":
        for error in failed_items_in(record["traceback"] or ""):
            yield {**record, "ename": error.ename, "evalue": error.evalue, "offset": error.item}
    elif is_failure(record["status"]):
        items = options.items if (options := options_from(record)) else None
        if items is None or items.size == 1:
            yield {**record, "offset": None}
        elif items.returns_exceptions:
            for offset in range(len(items.of(number_of(record["msg_id"])))):
                yield {**record, "offset": offset}
        else:
            _, item = ending_item_in(record["traceback"] or "")
            yield {**record, "offset": None if item < 0 else item}
